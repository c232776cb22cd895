package faults

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"dfs/internal/cli/devcluster"
	"dfs/tests/testenv"

	"github.com/anishathalye/porcupine"
	"golang.org/x/sys/unix"
)

const (
	historyCalls = 1000
	perNode      = 2 // clients per mount
	registers    = 3 // small files that are read and overwritten whole
	folders      = 2 // directories in which entries are created, renamed and removed
)

// event is one call in a history. Calls with different keys are independent.
type event struct {
	call
	key  string
	from string // base names
	to   string
}

// registerModel is the step function for a small file: a read returns the last write.
func registerModel(state string, e event, a reply) (bool, string) {
	if e.Op == "put" {
		return true, e.Data
	}
	return a.Data == state, state
}

// growingFile is the name of a file to which calls add single bytes.
const growingFile = "g"

// sizeModel is the step function for growingFile. The state has one byte for each byte of the file.
func sizeModel(state string, e event, a reply) (bool, string) {
	if e.Op == "addbyte" {
		return true, state + "."
	}
	return a.Data == fmt.Sprint(len(state)), state
}

// A directory's model state has one of these pseudo-names once a call has shown the directory's mtime.
const (
	currentTime = "/mtime" // the directory has not changed since
	formerTime  = "/was"   // it has, so the next mtime must be different
)

// changedDir returns the model state of a directory whose entries have just changed.
func changedDir(m map[string]string) string {
	if seen, ok := m[currentTime]; ok {
		m[formerTime] = seen
		delete(m, currentTime)
	}
	return formatDir(m)
}

// parseDir decodes a directory's model state, a sorted sequence of "name=inode;".
func parseDir(state string) map[string]string {
	m := map[string]string{}
	for pair := range strings.SplitSeq(strings.TrimSuffix(state, ";"), ";") {
		if name, ino, ok := strings.Cut(pair, "="); ok {
			m[name] = ino
		}
	}
	return m
}

func formatDir(m map[string]string) string {
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(m)) {
		b.WriteString(name + "=" + m[name] + ";")
	}
	return b.String()
}

// dirModel is the step function for a directory. A call with an unknown outcome matches any result.
// If it is a create, the inode is a placeholder starting with "?" until a stat reveals it.
func dirModel(state string, e event, a reply) (bool, string) {
	m := parseDir(state)
	ino, exists := m[e.from]
	want := func(errno syscall.Errno) bool { return a.Unknown || a.Errno == errno }
	switch e.Op {
	case "create":
		if exists {
			return want(syscall.EEXIST), state
		}
		m[e.from] = fmt.Sprint(a.Ino)
		if a.Unknown {
			m[e.from] = "?" + e.Data
		}
		return want(0), changedDir(m)
	case "mtime":
		current, unchanged := m[currentTime]
		ok := a.Data != m[formerTime] && (!unchanged || a.Data == current)
		m[currentTime] = a.Data
		delete(m, formerTime)
		return ok, formatDir(m)
	case "stat":
		if !exists || a.Errno != 0 {
			return !exists && a.Errno == syscall.ENOENT, state
		}
		if strings.HasPrefix(ino, "?") {
			m[e.from] = fmt.Sprint(a.Ino)
			return true, formatDir(m)
		}
		return ino == fmt.Sprint(a.Ino), state
	case "rename":
		if exists {
			delete(m, e.from)
			m[e.to] = ino
		}
	case "unlink":
		delete(m, e.from)
	case "move":
		// The kernel may look up the two names in either order.
		if _, taken := m[e.to]; taken && (exists || a.Errno == syscall.EEXIST) {
			return want(syscall.EEXIST), state
		}
		if exists {
			delete(m, e.from)
			m[e.to] = ino
		}
	}
	if !exists {
		return want(syscall.ENOENT), state
	}
	return want(0), changedDir(m)
}

var model = porcupine.Model{
	Partition: func(history []porcupine.Operation) [][]porcupine.Operation {
		parts := map[string][]porcupine.Operation{}
		for _, o := range history {
			key := o.Input.(event).key
			parts[key] = append(parts[key], o)
		}
		return slices.Collect(maps.Values(parts))
	},
	Init: func() any { return "" },
	Step: func(state, input, output any) (bool, any) {
		e, a := input.(event), output.(reply)
		if e.Op == "put" || e.Op == "get" {
			return registerModel(state.(string), e, a)
		}
		if e.key == growingFile {
			return sizeModel(state.(string), e, a)
		}
		return dirModel(state.(string), e, a)
	},
	DescribeOperation: func(input, output any) string {
		e, a := input.(event), output.(reply)
		return fmt.Sprintf("%s %s %s %s -> %d %s %d", e.Op, e.from, e.to, e.Data, a.Errno, a.Data, a.Ino)
	},
}

// history records the calls and results of concurrent clients.
type history struct {
	c         *cluster
	dir       string
	serving   []atomic.Bool // by node: clients may use its mount
	paused    atomic.Bool   // the clients make no call
	readsOnly atomic.Bool   // the clients change nothing
	done      atomic.Bool
	begun     atomic.Int64

	mu  sync.Mutex
	ops []porcupine.Operation // guarded by mu
}

// draw picks a client's next call. unique must differ for every call.
func (h *history) draw(rng *rand.Rand, node int, unique string) event {
	path := func(name string) string { return h.c.path(node, h.dir, name) }
	if rng.IntN(8) == 0 {
		e := event{key: growingFile, call: call{Op: "size", Path: path(growingFile)}}
		if rng.IntN(3) == 0 && !h.readsOnly.Load() {
			e.Op = "addbyte"
		}
		return e
	}
	if rng.IntN(2) == 0 {
		key := fmt.Sprint("r", rng.IntN(registers))
		e := event{key: key, from: key, call: call{Op: "get", Path: path(key)}}
		if rng.IntN(2) == 0 && !h.readsOnly.Load() {
			e.Op, e.Data = "put", unique
		}
		return e
	}
	key, all := fmt.Sprint("d", rng.IntN(folders)), []string{"a", "b", "c"}
	rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	e := event{key: key, from: all[0], call: call{Path: path(key + "/" + all[0]), Data: unique}}
	e.Op = []string{"create", "create", "stat", "stat", "stat", "unlink", "move", "rename"}[rng.IntN(8)]
	if h.readsOnly.Load() {
		e.Op = "stat"
	}
	if e.Op == "stat" && rng.IntN(3) == 0 {
		e.Op = "mtime"
		e.Path = path(key)
	}
	if e.Op == "rename" || e.Op == "move" {
		e.to = all[1]
		e.To = path(key + "/" + e.to)
	}
	return e
}

// client issues calls on one mount until h.done is set. A call whose agent or node died is recorded
// as never returning.
func (h *history) client(id, node int, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, uint64(id)))
	p := spawn(h.c.t, "calls")
	defer func() { p.kill() }()
	pace := time.NewTicker(8 * time.Millisecond)
	defer pace.Stop()
	for k := 0; !h.done.Load(); k++ {
		<-pace.C
		if !h.serving[node].Load() || h.paused.Load() {
			continue
		}
		e := h.draw(rng, node, fmt.Sprintf("%02d-%05d", id, k))
		h.begun.Add(1)
		a := p.do(e.call)
		op := porcupine.Operation{ClientId: id, Input: e, Call: a.Begin, Output: a, Return: a.End}
		if !a.Unknown && !slices.Contains([]syscall.Errno{0, syscall.ENOENT, syscall.EEXIST}, a.Errno) {
			a.Unknown = true
		}
		if a.Unknown {
			op.Output, op.Return = a, math.MaxInt64
			if slices.Contains([]string{"get", "stat", "mtime", "size"}, e.Op) {
				continue // a failed read constrains nothing
			}
		}
		h.mu.Lock()
		h.ops = append(h.ops, op)
		h.mu.Unlock()
	}
}

// injectFault kills or pauses a random node, and returns a description of the fault.
func (h *history) injectFault(which int, rng *rand.Rand) string {
	victim := 1 + rng.IntN(size)
	var stop time.Duration
	switch which % 3 {
	case 0:
		h.c.kill(victim)
		h.serving[victim].Store(false)
		at := h.begun.Load()
		waitFor(h.c.t, "the survivors to resume", func() bool { return h.begun.Load() > at+historyCalls/5 })
		h.c.restart(victim)
		h.serving[victim].Store(true)
		return fmt.Sprintf("node %d killed and restarted", victim)
	case 1:
		stop = failureTimeout * 5 / 4
	case 2:
		stop = failureTimeout * 4 / 5
	}
	h.c.signal(victim, unix.SIGSTOP)
	time.Sleep(stop)
	h.c.signal(victim, unix.SIGCONT)
	return fmt.Sprintf("node %d paused for %v", victim, stop)
}

func TestLinearizable(t *testing.T) {
	c, rng := start(t, devcluster.Options{}), testenv.Rand(t)
	c.checkGrowth()
	for i := range *historyCount {
		c.checkHistory(i, size*perNode, rng, func(h *history) string { return h.injectFault(i, rng) })
		c.checkGrowth()
	}
}

// checkHistory runs callers on all mounts while it injects a fault, and verifies their history.
func (c *cluster) checkHistory(i, callers int, rng *rand.Rand, inject func(*history) string) {
	t, mounts, setup := c.t, len(c.All()), spawn(c.t, "calls")
	defer setup.kill()
	h := &history{c: c, dir: fmt.Sprint("h", i), serving: make([]atomic.Bool, mounts+1)}
	setup.must(t, call{Op: "mkdir", Path: c.path(1, h.dir)})
	for r := range registers { // through different mounts, which prefer different groups
		setup.must(t, call{Op: "create", Path: c.path(1+(i+3*r)%mounts, h.dir, fmt.Sprint("r", r))})
	}
	setup.must(t, call{Op: "create", Path: c.path(1+i%mounts, h.dir, growingFile)})
	for d := range folders {
		setup.must(t, call{Op: "mkdir", Path: c.path(1, h.dir, fmt.Sprint("d", d))})
	}
	var clients sync.WaitGroup
	seed := rng.Uint64()
	for id := range callers {
		h.serving[1+id%mounts].Store(true)
		clients.Go(func() { h.client(id, 1+id%mounts, seed) })
	}
	waitFor(t, "the clients", func() bool { return h.begun.Load() > historyCalls/4 })
	fault := inject(h)
	at := h.begun.Load()
	waitFor(t, "the clients", func() bool { return h.begun.Load() > max(historyCalls, at+historyCalls/4) })
	h.done.Store(true)
	clients.Wait()
	h.verify(i, fault)
}

// readsLocalWriteInFlight reports whether a call has read what a write on the same mount had yet to return. The kernel
// serves that from its cache before the mount has the write (findings/fuse-reads-write-in-flight.sh).
func (h *history) readsLocalWriteInFlight(get porcupine.Operation) bool {
	read := get.Input.(event)
	return read.Op == "get" && slices.ContainsFunc(h.ops, func(put porcupine.Operation) bool {
		e := put.Input.(event)
		return e.Op == "put" && e.Path == read.Path && e.Data == get.Output.(reply).Data &&
			put.Call <= get.Return && get.Return <= put.Return
	})
}

// verify checks that the history is linearizable (FT4).
func (h *history) verify(i int, fault string) {
	t, open := h.c.t, 0
	for _, o := range h.ops {
		if o.Output.(reply).Unknown {
			open++
		}
	}
	began := time.Now()
	result, info := porcupine.CheckOperationsVerbose(model, slices.DeleteFunc(slices.Clone(h.ops), h.readsLocalWriteInFlight),
		30*time.Second)
	t.Logf("history %d: %d calls, %d of unknown outcome, %s: %s, checked in %v",
		i, len(h.ops), open, fault, result, time.Since(began).Round(time.Millisecond))
	if result == porcupine.Ok {
		return
	}
	t.Errorf("FT4: history %d is not linearizable, or the check timed out", i)
	if f, err := saveVisualization(info); err == nil {
		t.Logf("open in a browser: %s", f)
	}
}

// saveVisualization renders a failed history as HTML and returns the file's path.
func saveVisualization(info porcupine.LinearizationInfo) (string, error) {
	f, err := os.CreateTemp("", "history*.html")
	if err != nil {
		return "", err
	}
	defer f.Close()
	return f.Name(), porcupine.Visualize(model, info, f)
}

// The model accepts valid histories and rejects invalid ones.
func TestModel(t *testing.T) {
	op := func(client int, call, end int64, e event, a reply) porcupine.Operation {
		return porcupine.Operation{ClientId: client, Input: e, Call: call, Output: a, Return: end}
	}
	does := func(op, from string) event { return event{call: call{Op: op}, from: from} }
	put := func(data string) event { return event{call: call{Op: "put", Data: data}} }
	for what, c := range map[string]struct {
		want bool
		ops  []porcupine.Operation
	}{
		"read after write": {
			true, []porcupine.Operation{op(0, 1, 2, put("x"), reply{}), op(1, 3, 4, does("get", ""), reply{Data: "x"})},
		},
		"stale read": {
			false, []porcupine.Operation{op(0, 1, 2, put("x"), reply{}), op(1, 3, 4, does("get", ""), reply{})},
		},
		"write with unknown outcome is seen, then disappears": {false, []porcupine.Operation{
			op(0, 1, math.MaxInt64, put("x"), reply{Unknown: true}),
			op(1, 3, 4, does("get", ""), reply{Data: "x"}), op(1, 5, 6, does("get", ""), reply{})}},
		"stale size": {false, []porcupine.Operation{
			op(0, 1, 2, event{key: growingFile, call: call{Op: "addbyte"}}, reply{}),
			op(1, 3, 4, event{key: growingFile, call: call{Op: "size"}}, reply{Data: "0"})}},
		"stale mtime": {false, []porcupine.Operation{
			op(1, 1, 2, does("mtime", ""), reply{Data: "7"}), op(0, 3, 4, does("create", "a"), reply{Ino: 5}),
			op(1, 5, 6, does("mtime", ""), reply{Data: "7"})}},
		"created twice": {false, []porcupine.Operation{
			op(0, 1, 4, does("create", "a"), reply{Ino: 5}), op(1, 2, 3, does("create", "a"), reply{Ino: 6})}},
		"visible after unlink": {false, []porcupine.Operation{
			op(0, 1, 2, does("create", "a"), reply{Ino: 5}), op(0, 3, 4, does("unlink", "a"), reply{}),
			op(1, 5, 6, does("stat", "a"), reply{Ino: 5})}},
		"create with unknown outcome": {true, []porcupine.Operation{
			op(0, 1, math.MaxInt64, does("create", "a"), reply{Unknown: true}),
			op(1, 3, 4, does("stat", "a"), reply{Ino: 5})}},
		"two inodes under one name": {false, []porcupine.Operation{
			op(0, 1, math.MaxInt64, does("create", "a"), reply{Unknown: true}),
			op(1, 3, 4, does("stat", "a"), reply{Ino: 5}), op(1, 5, 6, does("stat", "a"), reply{Ino: 6})}},
	} {
		if got := porcupine.CheckOperations(model, c.ops); got != c.want {
			t.Errorf("FT4: %s: linearizable is %v", what, got)
		}
	}
}
