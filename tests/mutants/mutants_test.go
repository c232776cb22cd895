package mutants

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

var (
	allFlag   = flag.Bool("all", false, "run the tests against every mutant, which takes minutes")
	simFlag   = flag.Bool("simulated", false, "with -all, omit the mutants that unit tests must catch")
	seedsFlag = flag.String("seeds", "400", "number of simulator seeds to try per mutant")
)

// root returns the repository root.
func root(t *testing.T) string {
	t.Helper()
	dir, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

// weave returns the instrumented source of every file that has mutants, keyed by relative path.
// Mutants are numbered from 1.
func weave(t *testing.T, mutants []mutant) map[string]string {
	t.Helper()
	sources, out := map[string]*source{}, map[string]string{}
	for i, m := range mutants {
		for _, e := range m.edits {
			if sources[e.file] == nil {
				text, err := os.ReadFile(filepath.Join(root(t), filepath.FromSlash(e.file)))
				if err != nil {
					t.Fatal(err)
				}
				if sources[e.file], err = parse(e.file, string(text)); err != nil {
					t.Fatal(err)
				}
			}
			if err := sources[e.file].add(i+1, e); err != nil {
				t.Errorf("%q: %v", m.name, err)
			}
		}
	}
	for path, s := range sources {
		text, err := s.weave()
		if err != nil {
			t.Errorf("%s with its mutants: %v", path, err)
		}
		out[path] = text
	}
	return out
}

// binaries holds the instrumented test binaries, each of which is compiled on first use.
type binaries struct {
	dir, overlay string

	mu        sync.Mutex // concurrent builds would each compile the packages that they share
	compiling time.Duration

	controls sync.Map // from control to a func() error that runs it once
}

// newBinaries writes the instrumented sources.
func newBinaries(t *testing.T) *binaries {
	t.Helper()
	dir, replace := t.TempDir(), map[string]string{}
	put := func(path, text string) {
		file := filepath.Join(dir, strings.ReplaceAll(path, "/", "_"))
		replace[filepath.Join(root(t), filepath.FromSlash(path))] = file
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for path, text := range weave(t, table) {
		put(path, text)
	}
	put("tests/mutants/alive/alive.go", switchSource)
	b, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		t.Fatal(err)
	}
	overlay := filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(overlay, b, 0o600); err != nil {
		t.Fatal(err)
	}
	return &binaries{dir: dir, overlay: overlay}
}

// build returns the path of a package's test binary.
func (b *binaries) build(t *testing.T, pkg string) string {
	t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	name := filepath.Join(b.dir, strings.ReplaceAll(path.Clean(pkg), "/", "_")+".test")
	if _, err := os.Stat(name); err == nil {
		return name
	}
	began := time.Now()
	cmd := exec.Command("go", "test", "-c", "-vet=off", "-ldflags=-s -w", "-overlay", b.overlay, "-o", name, pkg)
	cmd.Dir = root(t)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("instrumented %s does not compile (mutantN is table entry N): %v\n%s", pkg, err, out)
	}
	b.compiling += time.Since(began)
	return name
}

// groupTests has the tests of tests/sim/groups, by a mutant's by field.
var groupTests = map[string]string{
	groups:     "TestSim",
	objects:    "TestObjects",
	tenants:    "TestLeases",
	walkers:    "TestWalks",
	confined:   "TestConfinement",
	sharers:    "TestRights",
	chains:     "TestWriteBack",
	scripts:    "TestJobs",
	reapers:    "TestOrphans",
	disks:      "TestDisks",
	formation:  "TestFormation",
	disasters:  "TestDisasters",
	wipes:      "TestIncarnations",
	images:     "TestImages",
	upgrades:   "TestUpgrades",
	striping:   "TestStriping",
	shells:     "TestMounts",
	chronicles: "TestHistories",
}

// tests converts a mutant's by field to a package and a -run pattern.
func tests(by string) (pkg, pattern string) {
	if by == simulation || by == copies {
		return "./tests/sim", "TestSim$"
	}
	if test, ok := groupTests[by]; ok {
		return "./tests/sim/groups", test + "$"
	}
	pkg, pattern, _ = strings.Cut(by, " ")
	return pkg, pattern
}

// run runs the tests named by by with the given mutant active (0 for none), and returns their
// output and duration. It sets GOMAXPROCS=1 because mutants already run in parallel, and so that
// the simulator tries its seeds in order. If replay is not empty, it runs only that seed.
func (b *binaries) run(t *testing.T, by string, number int, seeds, replay string) (string, time.Duration, error) {
	pkg, pattern := tests(by)
	args := []string{"-test.run", pattern, "-test.timeout=15m", "-test.failfast"}
	switch by {
	case simulation:
		args = append(args, "-seeds="+seeds, "-stop")
	case groups:
		args = append(args, "-seeds="+seeds+"0")
	case objects, tenants, walkers, confined, sharers, chains, scripts, reapers, disks, formation, disasters, images,
		upgrades, striping, shells, chronicles, wipes:
		args = append(args, "-seeds="+seeds)
	case copies:
		args = append(args, "-seeds="+seeds+"0", "-with=copies", "-stop") // one seed in seven qualifies
	}
	cmd := exec.Command(b.build(t, pkg), args...)
	cmd.Dir = filepath.Join(root(t), pkg)
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1", "DFS_SEED="+replay, "DFS_MUTANT="+strconv.Itoa(number))
	began := time.Now()
	out, err := cmd.CombinedOutput()
	return string(out), time.Since(began).Round(time.Second / 10), err
}

// Every mutant has a unique name and applies to the current source.
func TestTableFitsTheCode(t *testing.T) {
	names := map[string]bool{}
	for _, m := range table {
		if names[m.name] {
			t.Errorf("two mutants are called %q", m.name)
		}
		names[m.name] = true
	}
	weave(t, table)
}

// Weaving handles generic receivers and unnamed, blank and variadic parameters.
func TestWeave(t *testing.T) {
	const text = "package p\n\nfunc (*T[K]) f(a, _ int, more ...string) (n int) {\n\treturn a\n}\n\n" +
		"func g(T) {\n\tpanic(1)\n}\n"
	s, err := parse("p.go", text)
	if err != nil {
		t.Fatal(err)
	}
	for n, e := range []edit{{"p.go", "return a", "return -a"}, {"p.go", "panic(1)", ""},
		{"p.go", "turn a", "turn 7"}} {
		if err := s.add(n+1, e); err != nil {
			t.Fatal(err)
		}
	}
	if s.add(4, edit{"p.go", "package p", "package q"}) == nil || s.add(5, edit{"p.go", "func", ""}) == nil {
		t.Error("accepted an edit that is ambiguous or outside a function")
	}
	const want = `package p; import alive_ "dfs/tests/mutants/alive"

func (arg1_ *T[K]) f(a, arg2_ int, more ...string) (n int) {` +
		` switch alive_.Mutant { case 1: return arg1_.f_mutant1(a, arg2_, more...);` +
		` case 3: return arg1_.f_mutant3(a, arg2_, more...); };` +
		" \n\treturn a\n}\n\nfunc g(arg1_ T) { switch alive_.Mutant { case 2: g_mutant2(arg1_); return; }; \n" +
		"\tpanic(1)\n}\n" + `
//line mutant1.go:1
func (arg1_ *T[K]) f_mutant1(a, arg2_ int, more ...string) (n int) {
	return -a
}

//line mutant3.go:1
func (arg1_ *T[K]) f_mutant3(a, arg2_ int, more ...string) (n int) {
	return 7
}

//line mutant2.go:1
func g_mutant2(arg1_ T) {
	
}
`
	if got, err := s.weave(); err != nil || got != want {
		t.Errorf("%v\n%s\nwant\n%s", err, got, want)
	}
}

var (
	seedThatFailed = regexp.MustCompile(`(?m)seed (\d+), after .*\n\s*(.*)`)
	testThatFailed = regexp.MustCompile(`(?m)^\s*--- FAIL: (\S+)`)
)

// verdict parses test output. It returns the seed, test or panic that caught the mutant, or else
// the reason why it does not count as caught.
func verdict(text string, err error) (by, problem string) {
	switch {
	case strings.Contains(text, "panic: test timed out"):
		return "", "no test failed in time"
	case err == nil:
		return "", "mutant survived"
	}
	if f := seedThatFailed.FindStringSubmatch(text); f != nil {
		return "seed " + f[1] + ": " + f[2], ""
	}
	if f := testThatFailed.FindAllStringSubmatch(text, -1); f != nil {
		return f[len(f)-1][1], ""
	}
	if _, after, ok := strings.Cut(text, "panic: "); ok {
		line, _, _ := strings.Cut(after, "\n")
		return "panic: " + line, ""
	}
	return "", "the tests did not run:\n" + text
}

// Only a test failure or panic counts, not a usage error, a timeout or a killed process.
func TestVerdict(t *testing.T) {
	failed := exec.ErrNotFound
	for text, caught := range map[string]bool{
		"flag provided but not defined: -seeds\n":              false,
		"panic: test timed out after 5m0s\n--- FAIL: TestA":    false,
		"signal: killed\nFAIL\tdfs/tests/sim\t9s":              false,
		"--- FAIL: TestA (0.1s)\n    --- FAIL: TestA/7 (0.0s)": true,
		"panic: V1: invariant violated\n\ngoroutine 1":         true,
		"seed 7, after 1s of virtual time:\nW1: no":            true,
	} {
		if by, problem := verdict(text, failed); (by != "") != caught || (problem == "") != caught {
			t.Errorf("verdict(%q) = %q, %q", text, by, problem)
		}
	}
	if by, problem := verdict("ok", nil); by != "" || problem == "" {
		t.Errorf("passing run counted as caught by %q", by)
	}
}

// line is one row of the final report.
type line struct {
	name, by, caught string
	seed             string // that caught the mutant, if any
	took             time.Duration
}

// catch runs the tests against a mutant, first with the recorded seed if there is one. It returns a
// problem if they do not catch it.
func (b *binaries) catch(t *testing.T, number int, recorded string) (l line, problem string) {
	m := table[number-1]
	l = line{name: m.name, by: m.by}
	var failure control
	try := func(replay string) {
		text, took, err := b.run(t, m.by, number, *seedsFlag, replay)
		failure = controlFor(m, text)
		l.took += took
		l.caught, problem = verdict(text, err)
		if f := seedThatFailed.FindStringSubmatch(text); f != nil {
			l.seed = f[1]
		}
	}
	if recorded != "" {
		try(recorded)
	}
	if l.caught == "" {
		try("")
	}
	if problem != "" {
		return l, problem
	}
	if err := b.runControl(t, failure); err != nil {
		return l, "the tests also fail without a mutant: " + err.Error()
	}
	return l, ""
}

// A control is the test or the seed that has failed with a mutant. The control must pass without
// the mutant. Otherwise a test that always fails would count as catching all of its mutants.
type control struct {
	by   string // as in mutant
	seed string // "" unless one seed of a simulator has failed
}

// controlFor returns the smallest run that repeats the failure in the output of m's tests.
func controlFor(m mutant, output string) control {
	if m.simulated() {
		if f := seedThatFailed.FindStringSubmatch(output); f != nil {
			return control{by: m.by, seed: f[1]}
		}
		return control{by: m.by}
	}
	pkg, pattern := tests(m.by)
	f := testThatFailed.FindStringSubmatch(output)
	if f == nil || strings.Contains(pattern, "/") { // a panic names no test, and a subtest is small already
		return control{by: m.by}
	}
	return control{by: pkg + " ^" + f[1] + "$"}
}

// runControl runs a control without a mutant. Mutants that have the same control share one run.
func (b *binaries) runControl(t *testing.T, c control) error {
	once, _ := b.controls.LoadOrStore(c, sync.OnceValue(func() error {
		out, _, err := b.run(t, c.by, 0, "50", c.seed)
		if err != nil {
			return fmt.Errorf("%w\n%s", err, out)
		}
		return nil
	}))
	return once.(func() error)()
}

func TestControlFor(t *testing.T) {
	for _, c := range []struct {
		by, output string
		want       control
	}{
		{groups, "--- FAIL: TestSim\nseed 907, after 1s of virtual time:\nGS1: no", control{groups, "907"}},
		{groups, "panic: index out of range", control{by: groups}},
		{"./p TestA|TestB", "--- FAIL: TestB (0s)\n    --- FAIL: TestB/x (0s)", control{by: "./p ^TestB$"}},
		{"./p TestA|TestB", "panic: index out of range", control{by: "./p TestA|TestB"}},
		{"./p TestA/x", "--- FAIL: TestA (0s)", control{by: "./p TestA/x"}},
	} {
		if got := controlFor(mutant{by: c.by}, c.output); got != c.want {
			t.Errorf("the control of %q after %q is %+v, want %+v", c.by, c.output, got, c.want)
		}
	}
}

// Each mutant is caught by its designated tests.
func TestMutantsAreCaught(t *testing.T) {
	if !*allFlag {
		t.Skip("this takes minutes: make mutants")
	}
	began := time.Now()
	bins, recorded := newBinaries(t), readSeeds(t)
	var mu sync.Mutex
	var lines []line
	var escaped []string
	selected := 0
	t.Cleanup(func() {
		if *updateFlag {
			updateSeeds(t, lines)
		}
		slices.SortFunc(lines, func(a, b line) int { return cmp.Compare(a.name, b.name) })
		for _, l := range lines {
			fmt.Printf("%-66s %-18s %6.1fs  %s\n", l.name, l.by, l.took.Seconds(), l.caught)
		}
		fmt.Printf("%d of %d mutants caught in %v, %v of it to compile\n",
			len(lines), selected, time.Since(began).Round(time.Second), bins.compiling.Round(time.Second))
		fmt.Print(strings.Join(escaped, "")) // last, where a reader of a long log looks
	})
	for i, m := range table {
		if *simFlag && !m.simulated() {
			continue
		}
		t.Run(m.name, func(t *testing.T) {
			selected++
			t.Parallel()
			l, problem := bins.catch(t, i+1, recorded[m.name])
			mu.Lock()
			defer mu.Unlock()
			if problem != "" {
				escaped = append(escaped, fmt.Sprintf("%q: %s (mutant %d, %s, %v)\n", m.name, problem, i+1, m.by, l.took))
				t.Fail()
				return
			}
			lines = append(lines, l)
		})
	}
}
