package bench

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/cli/devcluster"
	"dfs/internal/host/config"
	"dfs/internal/leaf/hlc"
)

// Ageing configures the benchmark that compares an old filesystem with a young one of the same
// shape, through their mounts. Each is a cluster of one node with the default settings.
type Ageing struct {
	Binary   string  // the dfs program
	Dir      string  // directory for the temporary data
	Scale    float64 // multiplier for the size of the old filesystem, normally 1
	Rounds   int     // repetitions; the median is reported
	Progress func(text string)
}

// The old filesystem at scale 1 has twice oldSize files, a file with oldSize versions, a file with
// oldSize extents, and a directory through which two fifths as many names have passed.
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
	call func(a *aged, rng *rand.Rand) error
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
// each kind of call with the empty caches of a new node and mount, and then with the same arguments
// again.
func (c Ageing) Run(ctx context.Context) (rows []AgeingResult, err error) {
	top, err := os.MkdirTemp(c.Dir, "dfs-bench-ageing-")
	if err != nil {
		return nil, err
	}
	both := [2]*aged{
		{binary: c.Binary, size: youngSize},
		{binary: c.Binary, size: max(int(oldSize*c.Scale), youngSize)},
	}
	defer func() { err = errors.Join(err, os.RemoveAll(top)) }()
	for k, a := range both {
		options := devcluster.Options{Nodes: 1, Shards: config.DefaultShards}
		if a.Cluster, err = devcluster.Create(filepath.Join(top, fmt.Sprint(k)), options); err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, a.stop(), a.Close()) }()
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

func (a *aged) stop() error {
	_, err := a.Stop(a.Nodes)
	return err
}

// measure runs one round.
func (a *aged) measure(ctx context.Context, seed uint64, record func(string, time.Duration)) error {
	if err := a.stop(); err != nil {
		return err
	}
	starting, cancel := context.WithTimeout(ctx, scaleTimeout)
	defer cancel()
	start := time.Now()
	if _, err := a.Start(starting, a.binary, a.Nodes); err != nil {
		return err
	}
	record("restart", time.Since(start))
	for _, p := range ageingProbes {
		for _, cache := range []string{", cold", ", warm"} {
			rng, start := rand.New(rand.NewPCG(seed, 1)), time.Now()
			for range probes {
				if err := p.call(a, rng); err != nil {
					return fmt.Errorf("%s: %w", p.name, err)
				}
			}
			record(p.name+cache, time.Since(start)/probes)
		}
	}
	return nil
}

// measureStalls truncates the fragmented file to half its size, and then deletes it.
func (a *aged) measureStalls(ctx context.Context, record func(string, time.Duration)) error {
	name := inMount(a.Cluster, "fragmented")
	for _, step := range []struct {
		name string
		fn   func() error
	}{
		{"longest create during truncate", func() error { return os.Truncate(name, int64(a.size/2*extentStride)) }},
		{"longest create during delete", func() error { return os.Remove(name) }},
	} {
		done := make(chan error, 1)
		go func() { done <- step.fn() }()
		longest, err := a.longestCreate(ctx, step.name, func() bool { return len(done) > 0 })
		if err := errors.Join(err, <-done); err != nil {
			return err
		}
		record(step.name, longest)
	}
	return nil
}

// longestCreate creates files until done reports true and the node has ended the work that it does
// in the background. It detects such work by the growth of the log during short pauses.
func (a *aged) longestCreate(ctx context.Context, prefix string, done func() bool) (longest time.Duration, _ error) {
	const burst, pause, quiet = 100 * time.Millisecond, 10 * time.Millisecond, 500 * time.Millisecond
	for i, busy := 0, time.Now(); time.Since(busy) < quiet; {
		for end := time.Now().Add(burst); time.Now().Before(end); i++ {
			start := time.Now()
			if err := writeFile(inMount(a.Cluster, fmt.Sprint(prefix, i)), nil); err != nil {
				return 0, err
			}
			longest = max(longest, time.Since(start))
		}
		var logEnd [2]uint64
		for k := range logEnd {
			time.Sleep(pause)
			st, err := control.GetStatus(ctx, a.Nodes[0].Config.Data)
			if err != nil {
				return 0, err
			}
			logEnd[k] = st.Log.End
		}
		if logEnd[0] != logEnd[1] || !done() {
			busy = time.Now()
		}
	}
	return longest, nil
}

// path returns the path of a name in the root directory at a timestamp, or in the present for 0.
func (a *aged) path(name string, at hlc.Timestamp) string {
	if at != 0 {
		name += "@t=" + mountcall.FormatTime(at)
	}
	return inMount(a.Cluster, name)
}

func (a *aged) lookup(rng *rand.Rand) error {
	i := rng.IntN(2 * a.size / filesPerDir * filesPerDir)
	_, err := os.Lstat(inMount(a.Cluster, fmt.Sprint("dir", i/filesPerDir), scatteredName(i)))
	return err
}

// readRecord opens a file, reads the record at an offset, and checks its number.
func readRecord(name string, off, number int) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	p := make([]byte, recordBytes)
	_, err = f.ReadAt(p, int64(off))
	if got := binary.BigEndian.Uint64(p); err == nil && got != uint64(number) {
		err = fmt.Errorf("%s has record %d, want %d", name, got, number)
	}
	return errors.Join(err, f.Close())
}

func (a *aged) readNewest(*rand.Rand) error {
	return readRecord(a.path("versioned", 0), 0, len(a.versionTimes)-1)
}

func (a *aged) readVersion(rng *rand.Rand) error {
	i := rng.IntN(len(a.versionTimes))
	return readRecord(a.path("versioned", a.versionTimes[i]), 0, i)
}

func (a *aged) readExtent(rng *rand.Rand) error {
	i := rng.IntN(len(a.extentTimes) * extentsPerCall)
	return readRecord(a.path("fragmented", 0), i*extentStride, i)
}

// readOldExtent reads an extent as of the time when it was written.
func (a *aged) readOldExtent(rng *rand.Rand) error {
	i := rng.IntN(len(a.extentTimes) * extentsPerCall)
	return readRecord(a.path("fragmented", a.extentTimes[i/extentsPerCall]), i*extentStride, i)
}

// list lists a directory, and checks the number of entries.
func list(dir string, want int) error {
	entries, err := os.ReadDir(dir)
	if err == nil && len(entries) != want {
		err = fmt.Errorf("%s has %d entries, want %d", dir, len(entries), want)
	}
	return err
}

func (a *aged) listSpool(*rand.Rand) error { return list(a.path("spool", 0), spoolEntries) }

func (a *aged) listOldSpool(rng *rand.Rand) error {
	i := rng.IntN(len(a.spoolTimes))
	return list(a.path("spool", a.spoolTimes[i]), spoolEntries+1-i%2)
}
