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

// Replication configures the replication benchmark, which sends file writes through the multicast,
// log and index of every member, without a mount. Each case is measured for Time after WarmUp.
type Replication struct {
	Members int
	Size    int    // bytes per write
	Clients []int  // numbers of concurrent clients, all on the first member
	Window  int    // writes in flight in the pipelined case
	Dir     string // parent of the temporary directory for logs and indexes
	Time    time.Duration
	WarmUp  time.Duration
	Rounds  int
	Profile string // directory for CPU profiles; empty disables profiling

	Worker   func(ctx context.Context) *exec.Cmd // returns a command that calls RunWorker
	Progress func(text string)
}

// ReplicationResult is the result of one case.
type ReplicationResult struct {
	Case      string      `json:"case"`
	Clients   int         `json:"clients"`
	Window    int         `json:"window"`
	Sync      bool        `json:"sync"`
	Size      int         `json:"size"`
	PerSecond float64     `json:"operations_per_second"` // applied by the slowest member
	CPU       float64     `json:"cpu"`                   // cores used by all members together
	Latency   Percentiles `json:"latency"`
	// Bare is the baseline latency: a plain TCP round trip and, with Sync, a synced file write on
	// each member. It is set only for cases with one write in flight.
	Bare *Percentiles `json:"bare,omitempty"`
}

// replicationCase is one case and its accumulated results.
type replicationCase struct {
	name     string
	load     Load
	rows     []ReplicationResult
	all      latencyTotals
	baseline latencyTotals
}

func (c Replication) cases() []*replicationCase {
	var all []*replicationCase
	add := func(name string, clients, window int, sync bool) {
		all = append(all, &replicationCase{name: name, load: Load{
			Members: c.Members, Senders: 1, Size: c.Size, Clients: clients, Window: window, Sync: sync,
			Ring: 16 << 20, WarmUp: c.WarmUp, Time: c.Time, ClosedLoop: true,
		}})
	}
	for _, sync := range []bool{false, true} {
		for _, n := range c.Clients {
			add(fmt.Sprintf("%d at a time", n), n, 1, sync)
		}
	}
	add("pipelined", 1, c.Window, false)
	return all
}

// Run measures each number of clients without and with sync, and then the pipelined case. It
// returns one result per case.
func (c Replication) Run(ctx context.Context) (_ []ReplicationResult, err error) {
	dir, err := os.MkdirTemp(c.Dir, "dfs-bench-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	w, err := startWorkers(ctx, c.Members, c.Worker, command{Do: "engine", Dir: dir})
	if err != nil {
		return nil, err
	}
	defer func() { err = preferContextErr(ctx, errors.Join(err, w.close())) }()
	cases := c.cases()
	for round := range max(c.Rounds, 1) {
		for i, k := range cases {
			c.Progress(fmt.Sprintf("round %d: %s%s", round+1, k.name, map[bool]string{true: ", synced"}[k.load.Sync]))
			if err := c.round(w, k, i); err != nil {
				return nil, err
			}
		}
	}
	var rows []ReplicationResult
	for _, k := range cases {
		r := medianBy(k.rows, func(r ReplicationResult) float64 { return r.PerSecond })
		r.Latency = k.all.latency.Percentiles()
		if k.baseline.latency.Count() > 0 {
			p := k.baseline.latency.Percentiles()
			r.Bare = &p
		}
		rows = append(rows, r)
	}
	return rows, nil
}

func (c Replication) round(w *workerPool, k *replicationCase, number int) error {
	if k.load.Clients == 1 && k.load.Window == 1 {
		counts, err := w.run(k.load, true, "")
		if err != nil {
			return err
		}
		k.baseline.add(counts, false)
	}
	profile := ""
	if c.Profile != "" {
		profile = filepath.Join(c.Profile, fmt.Sprintf("replication-%d", number+1))
	}
	counts, err := w.run(k.load, false, profile)
	if err != nil {
		return err
	}
	k.all.add(counts, false)
	m := Multicast{}.summarize(k.load, counts)
	k.rows = append(k.rows, ReplicationResult{
		Case: k.name, Clients: k.load.Clients, Window: k.load.Window, Sync: k.load.Sync, Size: k.load.Size,
		PerSecond: m.PerSecond, CPU: m.CPU,
	})
	return nil
}
