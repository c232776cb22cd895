package bench

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"time"

	"dfs/internal/leaf/ids"
)

// Multicast configures the atomic multicast benchmark. Each combination of Senders and Sizes is one
// case, which is measured for Time after WarmUp.
type Multicast struct {
	Members   int
	Senders   []int // numbers of sending members
	Sizes     []int // message sizes in bytes
	Window    int   // messages in flight per sender
	Ring      int   // ring size in bytes
	Time      time.Duration
	WarmUp    time.Duration
	Rounds    int    // repetitions; the median is reported
	InProcess bool   // run all members in this process, over shared memory
	Latency   bool   // also measure closed-loop latency
	Profile   string // directory for CPU profiles; empty disables profiling
	Fabric    string // transport between processes: "tcp" (default), "tls", or "verbs" for RDMA

	// Worker returns a command that calls RunWorker. Run connects its standard input and output and
	// starts it.
	Worker func(ctx context.Context) *exec.Cmd
	// Progress is called with a description of each case before it runs.
	Progress func(text string)
}

// MulticastResult is the result of one case.
type MulticastResult struct {
	Transport string `json:"transport"` // "tcp" or "tls" (loopback), "verbs" (RDMA) or "memory"
	Members   int    `json:"members"`
	Senders   int    `json:"senders"`
	Size      int    `json:"size"`
	Window    int    `json:"window"`
	// PerSecond is the rate at which the slowest member delivers the messages of all senders.
	PerSecond float64 `json:"messages_per_second"`
	BytesRate float64 `json:"bytes_per_second"`
	// Limit is the payload throughput of plain TCP between the same processes in the same run, in
	// bytes per second. Ratio is BytesRate divided by Limit.
	Limit float64 `json:"limit_bytes_per_second,omitempty"`
	Ratio float64 `json:"ratio,omitempty"`
	// Batch is the mean number of messages delivered per step. CPU is the number of cores that all
	// members together keep busy.
	Batch float64 `json:"batch"`
	CPU   float64 `json:"cpu"`
	// Cost is the CPU time per message, summed over all members. LimitCost is the CPU time of plain
	// TCP for the same bytes. On a loaded machine these are more reliable than the rates.
	Cost      time.Duration `json:"cpu_per_message_ns"`
	LimitCost time.Duration `json:"limit_cpu_per_message_ns,omitempty"`
	// Closed is the latency from send to delivery at the sender, with one message in flight per
	// sender. ClosedCost is the CPU time per message in that mode, summed over all members. Bare
	// and BareCost are the same figures for a plain TCP round trip to all peers.
	Closed     *Percentiles  `json:"closed_loop,omitempty"`
	ClosedCost time.Duration `json:"closed_loop_cpu_per_message_ns,omitempty"`
	Bare       *Percentiles  `json:"bare_closed_loop,omitempty"`
	BareCost   time.Duration `json:"bare_closed_loop_cpu_per_message_ns,omitempty"`
}

// host runs one case on all members. If raw is set, run measures the TCP baseline instead.
type host interface {
	run(load Load, raw bool, profile string) ([]Measurement, error)
	close() error
}

// Run measures all cases and returns one result for each, ordered by Senders and then by Sizes.
func (c Multicast) Run(ctx context.Context) ([]MulticastResult, error) {
	h, err := c.open(ctx)
	if err != nil {
		return nil, err
	}
	results, err := c.rounds(ctx, h)
	return results, preferContextErr(ctx, errors.Join(err, h.close()))
}

func (c Multicast) open(ctx context.Context) (host, error) {
	if c.InProcess {
		return &inProcess{}, nil
	}
	return startWorkers(ctx, c.Members, c.Worker, command{Do: "join", Fabric: c.Fabric})
}

// caseKey identifies a case.
type caseKey struct{ senders, size int }

// caseResults accumulates the results of one case over all rounds.
type caseResults struct {
	open             []MulticastResult
	limits           []tcpRate
	closed, baseline latencyTotals
}

// latencyTotals accumulates the latency and CPU time of closed-loop runs.
type latencyTotals struct {
	latency Histogram
	cpu     time.Duration
}

func (l *latencyTotals) add(counts []Measurement, oneProcess bool) {
	for i := range counts {
		l.latency.Merge(&counts[i].Latency)
		if i == 0 || !oneProcess {
			l.cpu += counts[i].CPU
		}
	}
}

func (l *latencyTotals) result() (*Percentiles, time.Duration) {
	p := l.latency.Percentiles()
	return &p, l.cpu / time.Duration(max(p.N, 1))
}

func (c Multicast) rounds(ctx context.Context, h host) ([]MulticastResult, error) {
	cases := map[caseKey]*caseResults{}
	var all []MulticastResult
	for round := range max(c.Rounds, 1) {
		for _, senders := range c.Senders {
			for _, size := range c.Sizes {
				if err := ctx.Err(); err != nil {
					return nil, err
				}
				k := caseKey{senders, size}
				if cases[k] == nil {
					cases[k] = &caseResults{}
				}
				c.Progress(fmt.Sprintf("round %d: %d of %d members send %s",
					round+1, senders, c.Members, FormatSize(size)))
				if err := c.round(h, k, cases[k]); err != nil {
					return nil, err
				}
			}
		}
	}
	for _, senders := range c.Senders {
		for _, size := range c.Sizes {
			all = append(all, c.row(cases[caseKey{senders, size}]))
		}
	}
	return all, nil
}

// round measures one case and its baseline once.
func (c Multicast) round(h host, k caseKey, t *caseResults) error {
	load := Load{
		Members: c.Members, Senders: k.senders, Size: k.size, Window: c.Window, Ring: c.Ring,
		WarmUp: c.WarmUp, Time: c.Time,
	}
	if c.hasBaseline() {
		counts, err := h.run(load, true, "")
		if err != nil {
			return err
		}
		t.limits = append(t.limits, baselineRate(load, counts))
	}
	counts, err := h.run(load, false, c.profileName(k, "open"))
	if err != nil {
		return err
	}
	t.open = append(t.open, c.summarize(load, counts))
	if !c.Latency {
		return nil
	}
	load.ClosedLoop, load.Window = true, 1
	if c.hasBaseline() {
		if counts, err = h.run(load, true, ""); err != nil {
			return err
		}
		t.baseline.add(counts, false)
	}
	if counts, err = h.run(load, false, c.profileName(k, "closed")); err != nil {
		return err
	}
	t.closed.add(counts, c.InProcess)
	return nil
}

// hasBaseline reports whether the TCP baseline applies, which needs at least two processes.
func (c Multicast) hasBaseline() bool { return !c.InProcess && c.Members > 1 }

// row reduces the rounds of a case to its result.
func (c Multicast) row(t *caseResults) MulticastResult {
	r := medianBy(t.open, func(r MulticastResult) float64 { return r.PerSecond })
	if t.limits != nil {
		median := medianBy(t.limits, func(r tcpRate) float64 { return r.bytes })
		r.Limit, r.Ratio = median.bytes, r.BytesRate/median.bytes
		r.LimitCost = time.Duration(median.cpu / median.bytes * float64(r.Size) * 1e9)
	}
	if c.Latency {
		r.Closed, r.ClosedCost = t.closed.result()
	}
	if c.Latency && c.hasBaseline() {
		r.Bare, r.BareCost = t.baseline.result()
	}
	return r
}

func (c Multicast) profileName(k caseKey, what string) string {
	if c.Profile == "" {
		return ""
	}
	return filepath.Join(c.Profile, fmt.Sprintf("multicast-%s-%d-senders-%d-bytes", what, k.senders, k.size))
}

// tcpRate is the result of the TCP baseline: payload bytes and CPU seconds per second.
type tcpRate struct{ bytes, cpu float64 }

// baselineRate combines the members' measurements of the TCP baseline. Each payload byte counts
// once, although every member but its sender receives it.
func baselineRate(load Load, counts []Measurement) (r tcpRate) {
	for _, n := range counts {
		r.bytes += float64(n.Delivered) / n.Elapsed.Seconds() / float64(load.Members-1)
		r.cpu += n.CPU.Seconds() / n.Elapsed.Seconds()
	}
	return r
}

// summarize combines the members' measurements of one round.
func (c Multicast) summarize(load Load, counts []Measurement) MulticastResult {
	r := MulticastResult{
		Transport: "tcp", Members: load.Members, Senders: load.Senders, Size: load.Size, Window: load.Window,
	}
	if c.InProcess {
		r.Transport = "memory"
	} else if c.Fabric != "" {
		r.Transport = c.Fabric
	}
	var delivered, steps uint64
	for i, n := range counts {
		rate := float64(n.Delivered) / n.Elapsed.Seconds()
		if i == 0 || rate < r.PerSecond {
			r.PerSecond = rate
		}
		delivered, steps = delivered+n.Delivered, steps+n.Steps
		if i == 0 || !c.InProcess {
			r.CPU += n.CPU.Seconds() / n.Elapsed.Seconds()
		}
	}
	r.BytesRate = r.PerSecond * float64(load.Size)
	r.Cost = time.Duration(r.CPU / max(r.PerSecond, 1) * 1e9)
	r.Batch = float64(delivered) / float64(max(steps, 1))
	return r
}

// inProcess runs all members in this process.
type inProcess struct{ view ids.ViewID }

func (h *inProcess) run(load Load, _ bool, profileName string) ([]Measurement, error) {
	h.view++
	members := make([]*member, load.Members)
	fabs := newMemFabrics(load.Members, func(r ids.Rank) { members[r].bell.Ring() })
	for r := range members {
		var err error
		if members[r], err = newMember(load, ids.Rank(r), h.view, fabs[r]); err != nil {
			return nil, err
		}
	}
	stop, err := profile(profileName)
	if err != nil {
		return nil, err
	}
	counts, errs := make([]Measurement, load.Members), make([]error, load.Members)
	done := make(chan struct{})
	for r, m := range members {
		m.start()
		go func() {
			counts[r], errs[r] = m.measure()
			done <- struct{}{}
		}()
	}
	for range members {
		<-done
	}
	stop()
	for _, m := range members {
		m.close()
	}
	return counts, errors.Join(errs...)
}

func (h *inProcess) close() error { return nil }
