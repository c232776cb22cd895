package posix

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"

	"dfs/tests/posix/model"
	"dfs/tests/testenv"
)

var (
	stepsFlag   = flag.Int("steps", 20_000, "total number of steps in random programs")
	firstFlag   = flag.Uint64("first", 0, "the seed of the first random program")
	crashFlag   = flag.Bool("crash", false, "kill and restart the nodes whose mounts are unused while random programs run")
	programFlag = flag.String("program", "", "run only the program in this file")
)

const programLength = 250

func itoa(n int) string { return strconv.Itoa(n) }

// runner runs model programs on the cluster, each in a new directory.
type runner struct {
	t      *testing.T
	w      *workspace
	agents [mounts]*agent
	count  int
	slots  [model.Slots]int // node on which each slot's file is open
}

func newRunner(t *testing.T) *runner {
	r := &runner{t: t, w: newWorkspace(t, true)}
	for n := range mounts {
		r.agents[n] = r.w.at(n, root).agent
	}
	return r
}

// enterNewDir creates a directory and makes it the working directory of all agents.
func (r *runner) enterNewDir() {
	r.t.Helper()
	r.count++
	name := filepath.Join(r.w.dir, fmt.Sprint("p", r.count))
	if got := r.agents[0].do(request{
		Op: "mkdir", Path: filepath.Join(cluster.mount(0), name), A: 0o755,
	}); got.Errno != 0 {
		r.t.Fatal(got.Errno)
	}
	for n, a := range r.agents {
		a.do(request{Op: "closeall"})
		if got := a.do(request{Op: "chdir", Path: filepath.Join(cluster.mount(n), name)}); got.Errno != 0 {
			r.t.Fatal(got.Errno)
		}
	}
}

func (r *runner) step(s model.Step) model.Answer {
	node := s.Node
	switch s.Op {
	case "open":
		r.slots[s.Slot] = node
	case "close", "swrite", "sread", "sstat", "struncate":
		node = r.slots[s.Slot]
	}
	got := r.agents[node].do(request{Op: "step", Step: s})
	return model.Answer{Errno: got.Errno, Text: string(got.Data)}
}

// expectation is a step with its expected result.
type expectation struct {
	step   model.Step
	answer model.Answer
}

// snapshot takes a snapshot on node. It returns the steps that verify the snapshot on the next
// node, and a function that deletes it.
func (r *runner) snapshot(node int, want *model.Tree) (contents []expectation, remove func()) {
	r.t.Helper()
	name := fmt.Sprint(filepath.Base(r.w.dir), "-", r.count)
	path := filepath.Join(cluster.mount(node), "@snapshots", name)
	if got := r.agents[node].do(request{Op: "mkdir", Path: path, A: 0o755}); got.Errno != 0 {
		r.t.Fatalf("%s: %v", path, got.Errno)
	}
	for _, s := range want.All((node + 1) % mounts) {
		answer := want.Do(s)
		s.Path = filepath.Join("@t="+name, s.Path)
		contents = append(contents, expectation{s, answer})
	}
	return contents, func() { r.agents[node].do(request{Op: "rmdir", Path: path}) }
}

// run executes p and checks each result against the model. It then verifies the whole tree on every
// mount, and a snapshot taken halfway through.
func (r *runner) run(p model.Program) error {
	r.enterNewDir()
	want := model.New()
	var inSnapshot []expectation
	for i, s := range p {
		if i == len(p)/2 {
			contents, remove := r.snapshot(i%mounts, want)
			defer remove()
			inSnapshot = contents
		}
		right := want.Do(s)
		if s.Op == "open" && right.Errno == syscall.EBUSY { // the slot is in use on some node
			continue
		}
		if got := r.step(s); got != right {
			return fmt.Errorf("step %d: %s%v, want %v", i, model.Program{s}, got, right)
		}
	}
	for n := range mounts {
		for _, s := range want.All(n) {
			if got, right := r.step(s), want.Do(s); got != right {
				return fmt.Errorf("final state on mount %d: %s%v, want %v", n+1, model.Program{s}, got, right)
			}
		}
	}
	for _, e := range inSnapshot {
		if got := r.step(e.step); got != e.answer {
			return fmt.Errorf("snapshot: %s%v, want %v", model.Program{e.step}, got, e.answer)
		}
	}
	return nil
}

// check runs p and, on failure, reports a minimized program.
func (r *runner) check(p model.Program, what string) {
	r.t.Helper()
	err := r.run(p)
	if err == nil {
		return
	}
	tries := 0
	short := model.Minimize(p, func(q model.Program) bool { tries++; return tries < 2000 && r.run(q) != nil })
	if shortErr := r.run(short); shortErr != nil {
		err = shortErr
	}
	r.t.Fatalf("%s: %v\nMinimized program (save it and replay with -program FILE):\n%s", what, err, short)
}

// Random programs spread over three mounts produce the same results as the model.
func TestRandomPrograms(t *testing.T) {
	if *programFlag != "" {
		text, err := os.ReadFile(*programFlag)
		if err != nil {
			t.Fatal(err)
		}
		p, err := model.Parse(string(text))
		if err != nil {
			t.Fatal(err)
		}
		newRunner(t).check(p, *programFlag)
		return
	}
	r := newRunner(t)
	if *crashFlag {
		defer startCrashLoop(t)()
	}
	for seed := range testenv.Seeds(t, *firstFlag, *stepsFlag/programLength) {
		r.check(model.Random(seed, programLength), fmt.Sprintf("seed %d", seed))
	}
}

// startCrashLoop kills and restarts, one at a time, the nodes whose mounts are unused, until stop
// is called. This makes replicas unavailable or stale, and changes views during system calls.
func startCrashLoop(t *testing.T) (stop func()) {
	ended, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		dir := filepath.Join(cluster.dir, "c")
		for count := 0; ; count++ {
			node := nodeID(mounts + count%(*nodesFlag-mounts))
			for _, what := range []string{"kill", "restart"} {
				if err := cluster.dfs("dev", what, dir, node); err != nil {
					t.Error(err)
					return
				}
			}
			select {
			case <-ended:
				t.Logf("%d crashes", count+1)
				return
			default:
			}
		}
	}()
	return func() { close(ended); <-done }
}

// crashIfTiny runs a crash loop until the test ends, if files are striped.
func crashIfTiny(t *testing.T) {
	if *tinyFlag && *nodesFlag > mounts {
		t.Cleanup(startCrashLoop(t))
	}
}

// TestRegressionPrograms replays programs that once exposed bugs.
func TestRegressionPrograms(t *testing.T) {
	files, err := filepath.Glob("testdata/programs/*.txt")
	if err != nil {
		t.Fatal(err)
	}
	var r *runner
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		p, err := model.Parse(string(text))
		if err != nil {
			t.Fatal(err)
		}
		if r == nil {
			r = newRunner(t)
		}
		r.check(p, file)
	}
}
