package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb"
)

// counter adds up the lengths of the commands. It is also its own snapshot.
type counter struct{ Bytes int }

func (c *counter) Apply(entry *raft.Log) any {
	c.Bytes += len(entry.Data)
	return c.Bytes
}
func (c *counter) Snapshot() (raft.FSMSnapshot, error)  { return &counter{c.Bytes}, nil }
func (c *counter) Restore(source io.ReadCloser) error   { return json.NewDecoder(source).Decode(c) }
func (c *counter) Persist(sink raft.SnapshotSink) error { return json.NewEncoder(sink).Encode(c) }
func (c *counter) Release()                             {}

// serveRaft measures each load that arrives on standard input, like library_cluster.ts.
func serveRaft(directory string) {
	members := startRaft(directory)
	for input := json.NewDecoder(os.Stdin); input.More(); {
		o := options{Pids: []int{os.Getpid()}}
		check(input.Decode(&o))
		leader, command := leaderOf(members), make([]byte, o.ValueBytes)
		tell("reply", measure(o, func(_, _ int) error { return leader.Apply(command, timeout).Error() }))
	}
}

// startRaft starts three members with BoltDB and TCP.
func startRaft(directory string) (members []*raft.Raft) {
	check(os.MkdirAll(directory, 0o755))
	var cluster raft.Configuration
	for id := 1; id <= 3; id++ {
		config := raft.DefaultConfig()
		config.LocalID = raft.ServerID(fmt.Sprint(id))
		// The highest value that is allowed. The default would limit batches to 64.
		config.MaxAppendEntries = 1024
		config.LogOutput = io.Discard
		transport := must(raft.NewTCPTransport("127.0.0.1:0", nil, 3, timeout, io.Discard))
		store := must(raftboltdb.NewBoltStore(filepath.Join(directory, fmt.Sprint(id))))
		logs, snapshots := must(raft.NewLogCache(512, store)), raft.NewInmemSnapshotStore()
		members = append(members, must(raft.NewRaft(config, &counter{}, logs, store, snapshots, transport)))
		cluster.Servers = append(cluster.Servers, raft.Server{ID: config.LocalID, Address: transport.LocalAddr()})
	}
	check(members[0].BootstrapCluster(cluster).Error())
	return members
}

func leaderOf(members []*raft.Raft) *raft.Raft {
	for ; ; time.Sleep(20 * time.Millisecond) {
		for _, member := range members {
			if member.State() == raft.Leader {
				return member
			}
		}
	}
}
