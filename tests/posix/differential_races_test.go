package posix

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/tests/testenv"
)

// A read that races with writes and truncations returns only bytes that somebody wrote, or a true hole.
//
// All that is written differs from zeros, and only the page at raceHole is ever a hole. Files shrink to whole
// pages, because Linux zeroes the rest of the last page under the eyes of its readers, on any filesystem.
func TestDifferentialRaces(t *testing.T) {
	w := newWorkspace(t, false)
	for seed := range testenv.Seeds(t, *firstFlag, 1+*seedsFlag/seedsPerRound) {
		for i, name := range slices.Sorted(maps.Keys(shrinks)) {
			for _, l := range raceLayouts {
				t.Run(name+","+l.name, func(t *testing.T) {
					r := &shrinkRace{raceLayout: l, t: t, w: w, mount: i % mounts, seed: seed}
					r.path = fmt.Sprint(name, "-", l.name, seed)
					r.run(shrinks[name])
				})
			}
		}
	}
}

// A raceLayout says who uses a file beside the process that changes it.
type raceLayout struct {
	name   string
	logs   bool // one more process appends lines all the time
	remote bool // that process and the readers are on another mount than the changes
	hidden bool // the mount cannot see the calls of that process and of one reader
	rounds int
}

var raceLayouts = []raceLayout{
	{name: "local", rounds: 40},
	{name: "local-log", logs: true, rounds: 40},
	{name: "local-hidden-log", logs: true, hidden: true, rounds: 10},
	{name: "remote", remote: true, rounds: 10},
	{name: "remote-log", logs: true, remote: true, rounds: 10},
	{name: "remote-hidden-log", logs: true, remote: true, hidden: true, rounds: 10},
}

var (
	racePage = int64(os.Getpagesize())
	raceHole = 3 * racePage
)

// shrinks has the calls that remove bytes from a file.
var shrinks = map[string]func(r *shrinkRace, changer *file, size int64){
	"ftruncate": func(_ *shrinkRace, f *file, size int64) { f.call(0, request{Op: "ftruncate", A: size}) },
	"truncate":  func(r *shrinkRace, f *file, size int64) { f.call(0, request{Op: "truncate", Path: r.path, A: size}) },
	"O_TRUNC": func(r *shrinkRace, f *file, _ int64) {
		opened := f.call(0, request{Op: "open", Path: r.path, A: unix.O_WRONLY | unix.O_TRUNC})
		f.do(request{Op: "close", FD: int(opened.N)})
	},
	"punch": func(r *shrinkRace, f *file, _ int64) {
		r.punches.Store(true)
		const punch = unix.FALLOC_FL_KEEP_SIZE | unix.FALLOC_FL_PUNCH_HOLE
		f.call(0, request{Op: "fallocate", A: raceHole, B: racePage, C: punch})
		f.call(0, request{Op: "ftruncate", A: raceHole + racePage})
	},
}

// A shrinkRace is one file that a process keeps filling and shrinking, while others read it.
type shrinkRace struct {
	raceLayout
	t     *testing.T
	w     *workspace
	mount int
	path  string
	seed  uint64

	punches, over atomic.Bool
	others        sync.WaitGroup
	idle          atomic.Int32 // how many of the others have yet to read or write a byte
}

// run makes the changes. It goes on until each of the others has had its turn.
func (r *shrinkRace) run(shrink func(*shrinkRace, *file, int64)) {
	rng := rand.New(rand.NewPCG(r.seed, 0))
	changer := r.open(r.mount, unix.O_CREAT|unix.O_WRONLY|oneOf[int64](rng, 0, unix.O_APPEND))
	defer r.others.Wait()
	defer r.over.Store(true)
	for i, flags := range []int64{0, 0, unix.O_DIRECT} {
		rng := rand.New(rand.NewPCG(r.seed, uint64(1+i)))
		r.repeat(unix.O_RDONLY|flags, r.hidden && i == 0, func(do func(request) reply) int64 { return r.read(rng, do) })
	}
	if r.logs {
		line := someText(rng, 100)
		r.repeat(unix.O_WRONLY|unix.O_APPEND, r.hidden, func(do func(request) reply) int64 {
			got := do(request{Op: "write", Data: line})
			if got.N != int64(len(line)) {
				r.t.Errorf("an append has returned %s", summary(got))
			}
			return got.N
		})
	}
	start := time.Now()
	for round := 0; (round < r.rounds || r.idle.Load() > 0) && !r.t.Failed(); round++ {
		if round >= r.rounds && time.Since(start) > 2*time.Minute {
			r.t.Fatalf("%d processes have neither read nor written a byte", r.idle.Load())
		}
		text := someText(rng, int(raceHole+racePage)+rng.IntN(oneOf(rng, 100, 300_000)))
		changer.call(0, request{Op: "put", Way: oneOf(rng, "plain", "aio", "uring"), Data: text})
		changer.call(0, request{Op: "fadvise", A: unix.FADV_DONTNEED})
		shrink(r, changer, racePage*rng.Int64N(3))
	}
}

// open opens the file in a new process.
func (r *shrinkRace) open(mount int, flags int64) *file {
	actor := r.w.spawn(mount, root)
	r.t.Cleanup(actor.agent.stop)
	return actor.open(r.path, int(flags), 0o666)
}

// repeat opens the file in a new process or on a hidden thread, and repeats a step there until the race is
// over. The step makes its calls on the descriptor with do, and returns the bytes that it has transferred.
func (r *shrinkRace) repeat(flags int64, hidden bool, step func(do func(request) reply) int64) {
	mount := r.mount
	if r.remote {
		mount = (mount + 1) % mounts
	}
	var process func(request) reply
	if hidden {
		run := testenv.Hidden(r.t)
		process = func(call request) (got reply) {
			run(func() { got = perform(&call) })
			return got
		}
	} else {
		agent := r.w.spawn(mount, root).agent
		r.t.Cleanup(agent.stop)
		process = agent.do
	}
	opened := process(request{Op: "open", Path: filepath.Join(cluster.mount(mount), r.w.dir, r.path), A: flags})
	if opened.Errno != 0 {
		r.t.Fatalf("open %s: %v", r.path, opened.Errno)
	}
	do := func(call request) reply {
		call.FD = int(opened.N)
		return process(call)
	}
	r.idle.Add(1)
	hasData := sync.OnceFunc(func() { r.idle.Add(-1) })
	r.others.Go(func() {
		defer do(request{Op: "close"})
		for !r.over.Load() && !r.t.Failed() {
			if step(do) > 0 {
				hasData()
			}
		}
	})
}

// read reads the file once, in any way.
func (r *shrinkRace) read(rng *rand.Rand, do func(request) reply) int64 {
	// A mapping shows zeros after the end of a file.
	usable := slices.DeleteFunc(slices.Sorted(maps.Keys(ways)), func(way string) bool {
		return way == "mmap" || leftOut(way)
	})
	call := request{Op: "get", Way: oneOf(rng, usable...), B: oneOf[int64](rng, 2*raceHole, 400_000)}
	got := do(call)
	if got.Errno == unix.EINTR && r.remote && r.logs { // see "Not guaranteed" in docs/consistency.md
		return 0
	}
	if r.punches.Load() && int64(len(got.Data)) > raceHole {
		got.Data = slices.Delete(got.Data, int(raceHole), min(int(raceHole+racePage), len(got.Data)))
	}
	if zeros := bytes.Count(got.Data, []byte{0}); zeros > 0 || got.Errno != 0 {
		r.t.Errorf("a read by %s has returned %s, with %d zeros from byte %d", call.Way, summary(got), zeros,
			bytes.IndexByte(got.Data, 0))
	}
	if rng.IntN(2) == 0 {
		do(request{Op: "fadvise", A: unix.FADV_DONTNEED})
	}
	return got.N
}
