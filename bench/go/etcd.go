package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"go.etcd.io/etcd/clientv3"
)

const (
	maxConnections = 16
	timeout        = 10 * time.Second
)

// loadEtcd sends the same keys and values as load.ts, but over gRPC.
func loadEtcd(o options) figures {
	var clients []*clientv3.Client
	for len(clients) < o.InFlight && len(clients) < maxConnections {
		port := o.Ports[len(clients)%len(o.Ports)]
		config := clientv3.Config{Endpoints: []string{fmt.Sprintf("127.0.0.1:%d", port)}}
		clients = append(clients, must(clientv3.New(config)))
	}
	value := strings.Repeat("v", o.ValueBytes)
	send := func(work string, caller, at int) (err error) {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		client := clients[caller%len(clients)]
		key := fmt.Sprintf("k%03d%04d%09d", o.Run, caller, at)
		switch work {
		case "write":
			_, err = client.Put(ctx, key, value)
		case "stale":
			_, err = client.Get(ctx, key, clientv3.WithSerializable())
		default:
			_, err = client.Get(ctx, key)
		}
		return err
	}
	if o.Work == "write" {
		return measure(o, func(caller, at int) error { return send("write", caller, at) })
	}
	keys := (o.ReadKeys + o.InFlight - 1) / o.InFlight
	wait := inParallel(o.InFlight, func(caller int) {
		for at := 0; at < keys; at++ {
			check(send("write", caller, at))
		}
	})
	wait()
	return measure(o, func(caller, at int) error {
		return send(o.Work, caller, at%keys)
	})
}
