package main

import (
	"bytes"
	"encoding/binary"
	"encoding/gob"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb"
)

// See library_cluster.ts.
const keys, keyStride = 10_000, 7_919

// table stores one row per command. A copy of it serves as its snapshot.
type table map[uint32][]byte

func (t table) Apply(entry *raft.Log) any {
	t[binary.BigEndian.Uint32(entry.Data)] = entry.Data[4:]
	return nil
}
func (t table) Snapshot() (raft.FSMSnapshot, error) {
	rows := table{}
	for key, value := range t {
		rows[key] = value
	}
	return rows, nil
}
func (t table) Restore(source io.ReadCloser) error   { return gob.NewDecoder(source).Decode(&t) }
func (t table) Persist(sink raft.SnapshotSink) error { return gob.NewEncoder(sink).Encode(t) }
func (t table) Release()                             {}

// loadRaft does the same work as library_cluster.ts.
func loadRaft(o options) figures {
	leader := leaderOf(startRaft(o.Directory))
	o.Pids = []int{os.Getpid()}
	var calls atomic.Int64
	return measure(o, func(_, _ int) error {
		count := calls.Add(1)
		command := bytes.Repeat([]byte{byte(count % 251)}, 4+o.ValueBytes)
		binary.BigEndian.PutUint32(command, uint32(count*keyStride%keys))
		return leader.Apply(command, timeout).Error()
	})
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
		// Without it, batches stay small when there are few cores.
		config.BatchApplyCh = true
		config.LogOutput = io.Discard
		transport := must(raft.NewTCPTransport("127.0.0.1:0", nil, 3, timeout, io.Discard))
		store := must(raftboltdb.NewBoltStore(filepath.Join(directory, fmt.Sprint(id))))
		logs, snapshots := must(raft.NewLogCache(512, store)), raft.NewInmemSnapshotStore()
		members = append(members, must(raft.NewRaft(config, table{}, logs, store, snapshots, transport)))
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
