package posix

import (
	"bytes"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/linux/kernel"
	"dfs/tests/testenv"
)

var (
	seedsFlag   = flag.Int("seeds", 12, "number of seeds for TestDifferential and TestConcurrentHistories")
	withoutFlag = flag.String("without", "", "prefixes of the moves, ways and flags that those tests leave out, "+
		"to narrow a failure down: lock,uring,RWF_APPEND")
)

const (
	movesPerSeed = 250
	// seedsPerRound is how many of -seeds earn TestDifferentialFailures and TestDifferentialRaces one more seed.
	seedsPerRound = 25
)

// Processes on two or three mounts get the same results as processes in one local directory. The
// test orders their calls through pipes, so the filesystem does not see them synchronize.
func TestDifferential(t *testing.T) {
	w := newWorkspace(t, true)
	crashIfTiny(t)
	local := filepath.Join(cluster.dir, w.dir)
	if err := os.Mkdir(local, 0o755); err != nil {
		t.Fatal(err)
	}
	var twins []*twin
	for mount := range mounts {
		for _, u := range []user{root, unusualUsers[mount]} {
			p := &twin{
				name: fmt.Sprintf("mount %d process %d", mount+1, len(twins)), mount: mount,
				dfs: w.spawn(mount, u).agent, local: startAgent(t, u, local),
			}
			t.Cleanup(p.local.stop)
			twins = append(twins, p)
		}
	}
	for seed := range testenv.Seeds(t, *firstFlag, *seedsFlag) {
		newComparison(t, seed, w.dir, twins).run()
	}
}

// unusualUsers has a caller for each mount. A process that has changed its user is not dumpable.
var unusualUsers = [mounts]user{alice, {Contained: true}, carol}

// A twin is a process on a mount, and the process that repeats its calls in the local directory.
type twin struct {
	name       string
	mount      int
	dfs, local *agent
}

// A descriptor is open in both processes of a twin.
type descriptor struct {
	owner      *twin
	path       string // when it was opened
	flags      int64
	dfs, local int

	openedToAppend bool
}

// canMap reports whether the kernel allows a shared mapping of the descriptor.
func (d *descriptor) canMap() bool { return !d.openedToAppend || !testenv.Predates(kernel.MapAppends) }

// A comparison is the run of one seed.
type comparison struct {
	t     *testing.T
	rng   *rand.Rand
	twins []*twin
	trace []string

	// Each seed uses only some of the moves and ways. With all of them, some stat or fsync would nearly
	// always refresh a stale cache before a call could show it.
	moves, ways []string
	names       []string
	span        int64 // the largest offset and length

	workspace string // the directory of the twins, below each mount and below cluster.dir
	dir       string // the directory of the names
	files     []*descriptor
	listing   listing
	only      *twin // if set, the twin that makes all calls
}

func newComparison(t *testing.T, seed uint64, workspace string, twins []*twin) *comparison {
	rng := rand.New(rand.NewPCG(seed, 0))
	return &comparison{
		t: t, rng: rng, workspace: workspace, dir: fmt.Sprint("s", seed),
		twins: twins[:len(twins)/mounts*oneOf(rng, 2, 3)],
		moves: slices.DeleteFunc(append(someKeys(rng, moves), "read", "read", "read", "write", "write", "write"), leftOut),
		ways:  append(someKeys(rng, ways), "plain"),
		names: []string{"a", "b", "c"}[:oneOf(rng, 1, 2, 3)],
		span:  oneOf[int64](rng, 100, 10_000, 10_000, 300_000),
	}
}

func oneOf[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

// someKeys returns about half of the keys of a map.
func someKeys[V any](rng *rand.Rand, m map[string]V) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(m)), func(key string) bool {
		return rng.IntN(2) == 0 || leftOut(key)
	})
}

func leftOut(name string) bool {
	return slices.ContainsFunc(strings.Split(*withoutFlag, ","), func(prefix string) bool {
		return prefix != "" && strings.HasPrefix(name, prefix)
	})
}

// someFlags returns each of the flags with a chance of one in six.
func someFlags(rng *rand.Rand, flags map[string]int64) (set int64) {
	for _, name := range someKeys(rng, flags) {
		if rng.IntN(3) == 0 {
			set |= flags[name]
		}
	}
	return set
}

func (c *comparison) run() {
	c.compare(c.twins[0], request{Op: "mkdir", Path: c.dir, A: 0o777})
	for range movesPerSeed {
		if c.rng.IntN(12) == 0 {
			c.only = nil
		}
		moves[oneOf(c.rng, c.moves...)](c)
	}
	for len(c.files) > 0 {
		c.close(c.files[0])
	}
	c.endListing()
	for _, p := range c.twins {
		for _, name := range c.names {
			c.compareFile(p, filepath.Join(c.dir, name))
		}
	}
}

// compareFile opens a file anew and compares all of it.
func (c *comparison) compareFile(p *twin, path string) {
	if d := c.open(p, path, unix.O_RDONLY); d != nil {
		size := c.compare(p, request{Op: "fstat"}, d).Stat.Size
		c.compare(p, request{Op: "get", Way: "plain", B: int64(size) + 1}, d)
		c.close(d)
	}
}

// onMount makes a call on the mount only. The descriptors become r.FD and r.FD2.
func (c *comparison) onMount(p *twin, r request, on ...*descriptor) reply {
	what := fmt.Sprint(p.name, ": ", r.Op, " ", r.Way, " ", r.Path, " ", r.Path2)
	for _, d := range on {
		what += fmt.Sprintf(" fd %d (%s, %#o)", d.dfs, d.path, d.flags)
	}
	if len(on) > 0 {
		r.FD = on[0].dfs
		r.FD2 = on[len(on)-1].dfs
	}
	got := p.dfs.do(r)
	c.trace = append(c.trace, fmt.Sprintf("%s A=%d B=%d C=%#x data=%.4x/%d: %s", strings.Join(strings.Fields(what), " "),
		r.A, r.B, r.C, r.Data, len(r.Data), summary(got)))
	return got
}

// locally makes a call in the local directory only.
func (c *comparison) locally(p *twin, r request, on ...*descriptor) reply {
	if len(on) > 0 {
		r.FD = on[0].local
		r.FD2 = on[len(on)-1].local
	}
	if r.Op == "open" || r.Op == "setfl" {
		r.A &^= unix.O_DIRECT // a disk demands alignment, and FUSE does not
	}
	return p.local.do(r)
}

// compare makes a call on both sides, and ends the test if the results differ.
func (c *comparison) compare(p *twin, r request, on ...*descriptor) reply {
	got := c.onMount(p, r, on...)
	c.expect(got, c.locally(p, r, on...))
	return got
}

func (c *comparison) expect(got, want reply) {
	if summary(got) != summary(want) {
		c.fail("got %s, want %s", summary(got), summary(want))
	}
	if !bytes.Equal(got.Data, want.Data) {
		at := 0
		for got.Data[at] == want.Data[at] {
			at++
		}
		c.fail("from byte %d of the result: got %.8x, want %.8x", at, got.Data[at:], want.Data[at:])
	}
}

// summary describes the parts of a reply that do not depend on the filesystem, except for the data.
func summary(r reply) string {
	switch {
	case r.Errno != 0:
		return errnoName(r.Errno)
	case r.Stat.Mask != 0:
		return fmt.Sprintf("size %d, %d links, mode %#o, owner %d", r.Stat.Size, r.Stat.Nlink, r.Stat.Mode, r.Stat.Uid)
	case r.Lock.Type == unix.F_UNLCK: // of several conflicting locks, F_GETLK may report any
		return "unlocked"
	case r.Names != nil:
		return fmt.Sprint(r.Names)
	}
	return fmt.Sprint(r.N)
}

func (c *comparison) fail(format string, args ...any) {
	shown := c.trace
	if !testing.Verbose() {
		shown = shown[max(0, len(shown)-30):]
	}
	c.t.Fatalf("the last %d calls (-v shows all):\n%s\nmismatch: %s", len(shown), strings.Join(shown, "\n"),
		fmt.Sprintf(format, args...))
}

// open returns nil if the call fails on both sides.
func (c *comparison) open(p *twin, path string, flags int64) *descriptor {
	r := request{Op: "open", Path: path, A: flags, B: 0o666}
	got := c.onMount(p, r)
	want := c.locally(p, r)
	c.expect(reply{Errno: got.Errno}, reply{Errno: want.Errno})
	if got.Errno != 0 {
		return nil
	}
	return &descriptor{
		owner: p, path: path, flags: flags, dfs: int(got.N), local: int(want.N), openedToAppend: flags&unix.O_APPEND != 0,
	}
}

func (c *comparison) close(d *descriptor) {
	if d.flags&(unix.O_ACCMODE|unix.O_DIRECTORY) == unix.O_RDONLY && slices.Contains(c.moves, "lock") {
		// See "fcntl read locks" in exclusions.txt.
		c.compare(d.owner, request{Op: "lock", A: unix.F_SETLK, Data: lockBytes(unix.F_UNLCK, 0, 0)}, d)
	}
	c.compare(d.owner, request{Op: "close"}, d)
	c.files = slices.DeleteFunc(c.files, func(other *descriptor) bool { return other == d })
}
