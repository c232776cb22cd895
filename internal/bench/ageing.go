package bench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
)

// Ageing configures the benchmark that compares an old filesystem with a young one of the same
// shape. Each is one engine in this process. Without FUSE and peers, which cost the same at any age,
// it builds its state quickly, and its ratios are higher than those seen through a mount.
type Ageing struct {
	Dir      string  // directory for the temporary data
	Scale    float64 // multiplier for the size of the old filesystem, normally 1
	Rounds   int     // repetitions; the median is reported
	Progress func(text string)
}

// The old filesystem at scale 1 has twice oldSize files, a file with oldSize versions, a file with
// oldSize extents, and a directory through which two fifths as many files have passed.
const (
	oldSize   = 1_000_000
	youngSize = 1000
	probes    = 200 // calls in one measurement
)

// AgeingResult is one measurement of both filesystems.
type AgeingResult struct {
	Name  string        `json:"name"`
	Young time.Duration `json:"young_ns"`
	Old   time.Duration `json:"old_ns"`
	Ratio float64       `json:"ratio"` // Old divided by Young
}

// ageingProbes lists the calls that are timed. Each checks its result.
var ageingProbes = []struct {
	name string
	call func(a *aged, ctx context.Context, rng *rand.Rand) error
}{
	{"lookup", (*aged).lookup},
	{"read a file with many versions", (*aged).readNewest},
	{"read one of those versions", (*aged).readVersion},
	{"read a file with many extents", (*aged).readExtent},
	{"read that file in history", (*aged).readOldExtent},
	{"list an emptied directory", (*aged).listSpool},
	{"list that directory in history", (*aged).listOldSpool},
}

// Run builds both filesystems and measures them in turns. A round restarts a filesystem, and times
// each kind of call on cold caches and then with the same arguments again.
func (c Ageing) Run(ctx context.Context) (rows []AgeingResult, err error) {
	top, err := os.MkdirTemp(c.Dir, "dfs-bench-ageing-")
	if err != nil {
		return nil, err
	}
	both := [2]*aged{
		{dir: filepath.Join(top, "young"), size: youngSize},
		{dir: filepath.Join(top, "old"), size: max(int(oldSize*c.Scale), youngSize)},
	}
	defer func() { err = errors.Join(err, both[0].stop(), both[1].stop(), os.RemoveAll(top)) }()
	for _, a := range both {
		if err := a.build(ctx, c.Progress); err != nil {
			return nil, err
		}
	}
	var names []string
	times := map[string]*[2][]time.Duration{}
	recorder := func(k int) func(string, time.Duration) {
		return func(name string, d time.Duration) {
			if times[name] == nil {
				names, times[name] = append(names, name), new([2][]time.Duration)
			}
			times[name][k] = append(times[name][k], d)
		}
	}
	for round := range max(c.Rounds, 1) {
		c.Progress(fmt.Sprintf("round %d", round+1))
		for k := range both {
			k = (k + round) % len(both)
			if err := both[k].measure(ctx, uint64(round), recorder(k)); err != nil {
				return nil, err
			}
		}
	}
	c.Progress("truncating and deleting")
	for k, a := range both {
		if err := a.measureStalls(ctx, recorder(k)); err != nil {
			return nil, err
		}
	}
	for _, name := range names {
		young, old := medianBy(times[name][0], time.Duration.Seconds), medianBy(times[name][1], time.Duration.Seconds)
		ratio := float64(old) / float64(max(young, 1))
		rows = append(rows, AgeingResult{Name: name, Young: young, Old: old, Ratio: ratio})
	}
	return rows, nil
}

// measure runs one round.
func (a *aged) measure(ctx context.Context, seed uint64, record func(string, time.Duration)) error {
	if err := a.stop(); err != nil {
		return err
	}
	start := time.Now()
	if err := a.start(ctx); err != nil {
		return err
	}
	record("restart", time.Since(start))
	for _, p := range ageingProbes {
		for _, cache := range []string{", cold", ", warm"} {
			rng, start := rand.New(rand.NewPCG(seed, 1)), time.Now()
			for range probes {
				if err := p.call(a, ctx, rng); err != nil {
					return fmt.Errorf("%s: %w", p.name, err)
				}
			}
			record(p.name+cache, time.Since(start)/probes)
		}
	}
	return nil
}

// measureStalls truncates the fragmented file to half its size and then deletes it, as a mount does.
func (a *aged) measureStalls(ctx context.Context, record func(string, time.Duration)) error {
	for _, step := range []struct {
		name string
		op   objects.Op
	}{
		{"longest create during truncate", objects.Truncate{Ino: a.fragmented, Size: int64(a.size / 2 * extentStride)}},
		{"longest create during delete", objects.Drop{Inos: []ids.Ino{a.fragmented}}},
	} {
		done := make(chan error, 1)
		go func() { done <- a.purgeAfter(ctx, step.op) }()
		var longest time.Duration
		var err error
		for i := 0; err == nil && (i == 0 || len(done) == 0); i++ {
			start := time.Now()
			_, err = a.create(ctx, ids.RootIno, fmt.Sprint(step.name, i), namespace.Regular)
			longest = max(longest, time.Since(start))
		}
		if err := errors.Join(err, <-done); err != nil {
			return err
		}
		record(step.name, longest)
	}
	return nil
}

// purgeAfter applies op to the fragmented file, and then deletes the extents that it has detached.
func (a *aged) purgeAfter(ctx context.Context, op objects.Op) error {
	sub := a.node.DataShard(a.fragmented)
	_, err := a.call(ctx, sub, op.Encode())
	for err == nil && objects.HasGarbage(a.node.Applied(sub)) {
		_, err = a.call(ctx, sub, objects.Purge{}.Encode())
	}
	return err
}
