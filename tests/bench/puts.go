package bench

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	mathrand "math/rand/v2"
	"os/exec"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/replicated"
)

// The keys of Puts, of which each call chooses one at random.
const (
	putKeys    = 100_000
	putKeySize = 16
)

// Puts configures the benchmark of a key-value store with three replicas. Each caller repeats a put of
// random bytes, and waits until it is executed and durable.
type Puts struct {
	Callers int
	Size    int // bytes in a value
	Time    time.Duration
	WarmUp  time.Duration

	// These are for Embedded and Connected; see Objects.
	Transport string
	Dir       string
	Profile   string // prefix of the files
	Worker    func(ctx context.Context) *exec.Cmd
}

// PutsResult is the result of one measurement.
type PutsResult struct {
	PerSecond float64
	Cost      time.Duration // CPU time per put, of the callers and all replicas
	Latency   Percentiles
}

// A PutFunc stores a value for a caller, and does not keep its arguments.
type PutFunc func(ctx context.Context, caller int, key, value []byte) error

// A table is the object of Puts.
type table struct{ Values map[string][]byte }

var (
	tables = replicated.NewType[table]("bench.table")
	put    = replicated.NewUpdate(tables, "put", func(t *table, _ replicated.Stamp, pair []byte) (struct{}, error) {
		if t.Values == nil {
			t.Values = make(map[string][]byte)
		}
		t.Values[string(pair[:putKeySize])] = pair[putKeySize:]
		return struct{}{}, nil
	})
)

// putInto returns a PutFunc that spreads the callers over handles of one table.
func putInto(handles ...*replicated.Object[table]) PutFunc {
	return func(ctx context.Context, caller int, key, value []byte) error {
		pair := append(append(make([]byte, 0, len(key)+len(value)), key...), value...)
		future, err := put.Send(ctx, handles[caller%len(handles)].Shard(0), pair)
		if err == nil {
			_, err = future.Reply(ctx)
		}
		if err == nil {
			err = future.Durable(ctx)
		}
		return err
	}
}

func (c Puts) load() Load {
	return Load{Members: objectMembers, Clients: c.Callers, Size: c.Size, Sync: true, WarmUp: c.WarmUp, Time: c.Time}
}

// Embedded measures a replicated object whose callers are spread over the processes that host it.
func (c Puts) Embedded(ctx context.Context) (r PutsResult, err error) {
	err = withWorkers(ctx, c.Worker, c.Dir, command{Do: "node", Fabric: c.Transport}, func(w *workerPool, _ string) error {
		counts, err := w.run(c.load(), false, c.Profile)
		r = summarizePuts(counts...)
		return err
	})
	return r, preferContextErr(ctx, err)
}

// Connected measures a replicated object whose callers are in this process. They host no replica, and
// use the sockets of the three nodes.
func (c Puts) Connected(ctx context.Context) (r PutsResult, err error) {
	err = withWorkers(ctx, c.Worker, c.Dir, command{Do: "node", Fabric: c.Transport}, func(w *workerPool, dir string) error {
		if _, err := w.broadcast(func(ids.Rank) command { return command{Do: "prepare", Load: c.load()} }); err != nil {
			return err
		}
		handles := make([]*replicated.Object[table], objectMembers)
		for rank := range handles {
			node, err := replicated.Connect(ctx, memberDir(dir, ids.Rank(rank)))
			if err != nil {
				return err
			}
			defer node.Close()
			options := replicated.Options{Replicas: objectMembers, Client: true}
			if handles[rank], err = replicated.Open(ctx, node, tables, "bench", options); err != nil {
				return err
			}
		}
		r, err = c.Measure(ctx, w.pids(), putInto(handles...))
		return err
	})
	return r, preferContextErr(ctx, err)
}

// Measure measures any store, with the callers in this process. servers are the IDs of the store's
// processes.
func (c Puts) Measure(ctx context.Context, servers []int, put PutFunc) (PutsResult, error) {
	count, err := runCallers(ctx, c.load(), servers, put)
	return summarizePuts(count), err
}

// measurePuts runs this worker's share of the callers.
func (h *objectHost) measurePuts(ctx context.Context) (Measurement, error) {
	load := h.load
	load.Clients = (load.Clients + int(h.rank)) / load.Members
	return runCallers(ctx, load, nil, putInto(h.table))
}

func runCallers(ctx context.Context, load Load, servers []int, put PutFunc) (c Measurement, _ error) {
	var counting, stopping atomic.Bool
	var callers sync.WaitGroup
	latencies, failures := make([]Histogram, load.Clients), make([]error, load.Clients)
	for i := range load.Clients {
		callers.Go(func() {
			key, value := make([]byte, 0, putKeySize), make([]byte, max(load.Size, 8))
			rand.Read(value)
			for failures[i] == nil && !stopping.Load() {
				binary.LittleEndian.PutUint64(value, mathrand.Uint64())
				start := time.Now()
				failures[i] = put(ctx, i, fmt.Appendf(key, "%0*d", putKeySize, mathrand.IntN(putKeys)), value)
				if counting.Load() {
					latencies[i].Add(time.Since(start))
				}
			}
		})
	}
	time.Sleep(load.WarmUp)
	cpu, start := cpuTime()+cpuTimeOf(servers), time.Now()
	counting.Store(true)
	time.Sleep(load.Time)
	counting.Store(false)
	c.Elapsed, c.CPU = time.Since(start), cpuTime()+cpuTimeOf(servers)-cpu
	stopping.Store(true)
	callers.Wait()
	for i := range latencies {
		c.Latency.Merge(&latencies[i])
	}
	c.Delivered = c.Latency.Count()
	return c, cmp.Or(failures...)
}

func summarizePuts(counts ...Measurement) (r PutsResult) {
	var total latencyTotals
	total.add(counts, false)
	for _, c := range counts {
		r.PerSecond += float64(c.Delivered) / c.Elapsed.Seconds()
	}
	latency, cost := total.result()
	r.Latency, r.Cost = *latency, cost
	return r
}
