package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// objectMembers is the number of processes in the benchmarks of objects.
const objectMembers = 3

// Objects configures the benchmark of replicated objects. Three processes each embed a node and host
// one object, and all send it pipelined updates. The baseline is Multicast with the same load.
type Objects struct {
	Transports []string // "tcp" and "tls"; the first is the base of ObjectsResult.RatioToFirst
	Size       int      // bytes in a message
	Window     int      // messages in flight per sender
	Dir        string   // for temporary data directories
	Time       time.Duration
	WarmUp     time.Duration
	Rounds     int    // repetitions; the median is reported
	Profile    string // directory for CPU profiles; empty disables profiling

	Worker   func(ctx context.Context) *exec.Cmd // see Multicast
	Progress func(text string)
}

// The values of ObjectsResult.Case.
const (
	caseMulticast  = "multicast"
	caseVolatile   = "volatile"   // a message is in flight until the sender has executed it
	casePersistent = "persistent" // a message is in flight until it is durable on all members
)

// ObjectsResult is the result of one case over one transport.
type ObjectsResult struct {
	Case      string `json:"case"` // "multicast", "volatile" or "persistent"
	Transport string `json:"transport"`
	Size      int    `json:"size"`
	// PerSecond is the rate at which the slowest member executes the messages of all senders.
	PerSecond float64 `json:"messages_per_second"`
	// CPU is the number of cores that all members keep busy, and Cost their CPU time per message.
	CPU  float64       `json:"cpu"`
	Cost time.Duration `json:"cpu_per_message_ns"`
	// Ratio is PerSecond divided by that of multicast over the same transport, and RatioToFirst by that
	// over the first transport.
	Ratio        float64 `json:"ratio"`
	RatioToFirst float64 `json:"ratio_to_first"`
}

// Run measures all cases, and returns one result for each, ordered by transport.
func (c Objects) Run(ctx context.Context) ([]ObjectsResult, error) {
	cases := []string{caseMulticast, caseVolatile, casePersistent}
	rounds := make([][]ObjectsResult, len(c.Transports)*len(cases))
	for round := range max(c.Rounds, 1) {
		for i := range rounds {
			name, transport := cases[i%len(cases)], c.Transports[i/len(cases)]
			c.Progress(fmt.Sprintf("round %d: %s over %s", round+1, name, transport))
			r, err := c.measure(ctx, name, transport)
			if err != nil {
				return nil, preferContextErr(ctx, err)
			}
			rounds[i] = append(rounds[i], r)
		}
	}
	rows := make([]ObjectsResult, len(rounds))
	for i := range rows {
		r := &rows[i]
		*r = medianBy(rounds[i], func(r ObjectsResult) float64 { return r.PerSecond })
		r.Ratio = r.PerSecond / max(rows[i-i%len(cases)].PerSecond, 1)
		r.RatioToFirst = r.PerSecond / max(rows[0].PerSecond, 1)
	}
	return rows, nil
}

// measure runs a case once. It starts new processes, so that no case pays for the background work
// that another has left.
func (c Objects) measure(ctx context.Context, name, transport string) (ObjectsResult, error) {
	load := Load{
		Members: objectMembers, Senders: objectMembers, Size: c.Size, Window: c.Window, Ring: 16 << 20,
		WarmUp: c.WarmUp, Time: c.Time, Sync: name == casePersistent,
	}
	join, profile := command{Do: "node", Fabric: transport}, ""
	if name == caseMulticast {
		join.Do = "join"
	}
	if c.Profile != "" {
		profile = filepath.Join(c.Profile, name+"-"+transport)
	}
	var sum MulticastResult
	err := withWorkers(ctx, c.Worker, c.Dir, join, func(w *workerPool, _ string) error {
		counts, err := w.run(load, false, profile)
		sum = Multicast{}.summarize(load, counts)
		return err
	})
	return ObjectsResult{
		Case: name, Transport: transport, Size: c.Size, PerSecond: sum.PerSecond, CPU: sum.CPU, Cost: sum.Cost,
	}, err
}

// withWorkers calls fn with three new workers, and the temporary directory below parent that they use.
func withWorkers(
	ctx context.Context, worker func(context.Context) *exec.Cmd, parent string, join command,
	fn func(w *workerPool, dir string) error,
) (err error) {
	if join.Dir, err = os.MkdirTemp(parent, "dfs-bench-"); err != nil {
		return err
	}
	defer os.RemoveAll(join.Dir)
	w, err := startWorkers(ctx, objectMembers, worker, join)
	if err != nil {
		return err
	}
	return errors.Join(fn(w, join.Dir), w.close())
}
