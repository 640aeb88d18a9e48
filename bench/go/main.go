// The Go programs of the benchmarks: a load generator with etcd's own client, and
// a cluster of hashicorp/raft. Like entry.ts, it takes a command and its options
// as JSON. go.ts builds it.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"math"
	"os"
	"sort"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// See LoadOptions in load.ts.
type options struct {
	Work, Directory           string
	InFlight, ValueBytes, Run int
	WarmupSeconds, Seconds    float64
	Requests                  int64
	Ports, Pids               []int
	// Number of keys that all callers together read.
	ReadKeys int
}

// See LoadFigures in load.ts.
type figures struct {
	PerSecond float64   `json:"perSecond"`
	Failures  int64     `json:"failures"`
	P50Ms     float64   `json:"p50Ms"`
	P99Ms     float64   `json:"p99Ms"`
	CPUUs     []float64 `json:"cpuUs"`
}

func main() {
	o := options{ReadKeys: 1024}
	check(json.Unmarshal([]byte(os.Args[2]), &o))
	switch os.Args[1] {
	case "load":
		tell("result", loadEtcd(o))
	case "library":
		tell("result", loadRaft(o))
	default:
		log.Fatalf("unknown command %q", os.Args[1])
	}
}

// measure runs InFlight callers, each of which makes one call after the other.
func measure(o options, call func(caller, at int) error) figures {
	start := time.Now().Add(duration(o.WarmupSeconds))
	end := start.Add(duration(o.Seconds))
	var sent, failures atomic.Int64
	took := make([][]float64, o.InFlight)
	wait := inParallel(o.InFlight, func(caller int) {
		for at := 0; o.Requests == 0 || sent.Add(1) <= o.Requests; at++ {
			before := time.Now()
			if before.After(end) {
				return
			}
			err := call(caller, at)
			if now := time.Now(); now.Before(start) {
				continue
			} else if err != nil {
				failures.Add(1)
			} else {
				took[caller] = append(took[caller], now.Sub(before).Seconds()*1000)
			}
		}
	})
	time.Sleep(time.Until(start))
	before := cpuTimeUs(o.Pids)
	wait()
	seconds, used := time.Since(start).Seconds(), cpuTimeUs(o.Pids)
	var all []float64
	for _, own := range took {
		all = append(all, own...)
	}
	if len(all) == 0 {
		log.Fatalf("no request succeeded, %d failed", failures.Load())
	}
	sort.Float64s(all)
	count := float64(len(all))
	for i := range used {
		used[i] = (used[i] - before[i]) / count
	}
	quantile := func(q float64) float64 { return all[int(math.Ceil(q*count))-1] }
	return figures{count / seconds, failures.Load(), quantile(0.5), quantile(0.99), used}
}

// inParallel starts count goroutines, and returns a function that waits for them.
func inParallel(count int, work func(int)) func() {
	var group sync.WaitGroup
	group.Add(count)
	for i := 0; i < count; i++ {
		go func(i int) {
			defer group.Done()
			work(i)
		}(i)
	}
	return group.Wait
}

// cpuTimeUs returns the user and system time of each process.
func cpuTimeUs(pids []int) []float64 {
	const tickUs = 10_000
	times := make([]float64, len(pids))
	for i, pid := range pids {
		stat := string(must(os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))))
		// The command name is in brackets and may contain spaces.
		for _, ticks := range strings.Fields(stat[strings.LastIndex(stat, ")")+1:])[11:13] {
			times[i] += tickUs * must(strconv.ParseFloat(ticks, 64))
		}
	}
	return times
}

func duration(seconds float64) time.Duration {
	return time.Duration(seconds * float64(time.Second))
}

// tell prints a line that the parent process waits for.
func tell(word string, value any) {
	fmt.Printf("%s %s\n", word, must(json.Marshal(value)))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
