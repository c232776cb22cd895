package posix

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/tests/testenv"
)

// A read that races with writes and truncations on the same mount returns only bytes that somebody
// wrote, or a true hole.
//
// All that is written differs from zeros, and only the page at raceHole is ever a hole. Files shrink to whole
// pages, because Linux zeroes the rest of the last page under the eyes of its readers, on any filesystem.
func TestDifferentialRaces(t *testing.T) {
	w := newWorkspace(t, false)
	for seed := range testenv.Seeds(t, *firstFlag, 1+*seedsFlag/seedsPerRound) {
		for i, name := range slices.Sorted(maps.Keys(shrinks)) {
			for _, logs := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s,logs=%v", name, logs), func(t *testing.T) {
					r := &shrinkRace{t: t, w: w, mount: i % mounts, path: fmt.Sprint(name, logs, seed), seed: seed}
					r.run(shrinks[name], logs)
				})
			}
		}
	}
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
	t     *testing.T
	w     *workspace
	mount int
	path  string
	seed  uint64

	punches, over atomic.Bool
	others        sync.WaitGroup
}

const raceRounds = 40

// run makes the changes. If logs is set, one more process appends lines all the time.
func (r *shrinkRace) run(shrink func(*shrinkRace, *file, int64), logs bool) {
	rng := rand.New(rand.NewPCG(r.seed, 0))
	changer := r.open(unix.O_CREAT | unix.O_WRONLY | oneOf[int64](rng, 0, unix.O_APPEND))
	appender := r.open(unix.O_WRONLY | unix.O_APPEND)
	for i, flags := range []int64{0, 0, unix.O_DIRECT} {
		reader := r.open(unix.O_RDONLY | flags)
		r.others.Go(func() { r.read(rand.New(rand.NewPCG(r.seed, uint64(1+i))), reader) })
	}
	if logs {
		line := someText(rng, 100)
		r.others.Go(func() {
			for !r.over.Load() {
				appender.do(request{Op: "write", FD: appender.fd, Data: line})
			}
		})
	}
	defer r.others.Wait()
	defer r.over.Store(true)
	for range raceRounds {
		text := someText(rng, int(raceHole+racePage)+rng.IntN(oneOf(rng, 100, 300_000)))
		changer.call(0, request{Op: "put", Way: oneOf(rng, "plain", "aio", "uring"), Data: text})
		changer.call(0, request{Op: "fadvise", A: unix.FADV_DONTNEED})
		shrink(r, changer, racePage*rng.Int64N(3))
	}
}

// open opens the file in a new process.
func (r *shrinkRace) open(flags int64) *file {
	actor := r.w.spawn(r.mount, root)
	r.t.Cleanup(actor.agent.stop)
	return actor.open(r.path, int(flags), 0o666)
}

func (r *shrinkRace) read(rng *rand.Rand, f *file) {
	// A mapping shows zeros after the end of a file.
	usable := slices.DeleteFunc(slices.Sorted(maps.Keys(ways)), func(way string) bool {
		return way == "mmap" || leftOut(way)
	})
	for !r.over.Load() {
		call := request{Op: "get", FD: f.fd, Way: oneOf(rng, usable...), B: oneOf[int64](rng, 2*raceHole, 400_000)}
		got := f.do(call)
		if r.punches.Load() && int64(len(got.Data)) > raceHole {
			got.Data = slices.Delete(got.Data, int(raceHole), min(int(raceHole+racePage), len(got.Data)))
		}
		if zeros := bytes.Count(got.Data, []byte{0}); zeros > 0 || got.Errno != 0 {
			r.t.Errorf("a read by %s has returned %s, with %d zeros from byte %d", call.Way, summary(got), zeros,
				bytes.IndexByte(got.Data, 0))
			return
		}
		if rng.IntN(2) == 0 {
			f.do(request{Op: "fadvise", FD: f.fd, A: unix.FADV_DONTNEED})
		}
	}
}
