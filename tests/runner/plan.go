package main

import (
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// A testPackage is a package that has tests.
type testPackage struct {
	importPath string
	dir        string
	binary     string // absolute path of the test binary
}

// A job is one run of a test binary.
type job struct {
	name      string
	pkg       testPackage
	selection []string // the flag -test.run or -test.skip, if any
}

// plan builds the test binaries, and returns the jobs in the order in which they should start.
func plan(o options) ([]job, error) {
	packages, err := build(o.packages, o.binaries)
	if err != nil {
		return nil, err
	}
	var selection []string
	if o.only != "" {
		long, err := readLongTests(o.longList)
		if err != nil {
			return nil, err
		}
		switch {
		case o.only == "quick":
			selection = []string{"-test.skip", anchor(long...)}
		case o.together:
			selection = []string{"-test.run", anchor(long...)}
		default:
			jobs, err := longJobs(packages, long)
			if err != nil || o.part == 0 {
				return jobs, err
			}
			return jobsOfPart(jobs, o.part)
		}
	}
	var jobs []job
	for _, p := range packages {
		jobs = append(jobs, job{name: p.importPath, pkg: p, selection: selection})
	}
	return jobs, nil
}

// readLongTests returns the patterns in a file such as tests/long.txt.
func readLongTests(file string) ([]string, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	var patterns []string
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, "Test") {
			patterns = append(patterns, strings.TrimSpace(line))
		}
	}
	return patterns, nil
}

// anchor returns an argument for -test.run that matches only whole names. For example, TestA and
// TestB/c give ^TestA$|^TestB$/^c$.
func anchor(patterns ...string) string {
	return "^" + strings.ReplaceAll(strings.Join(patterns, "$|^"), "/", "$/^") + "$"
}

// longJobs returns one job for each long test of the packages, in the order of the patterns.
func longJobs(packages []testPackage, patterns []string) ([]job, error) {
	tests := map[testPackage][]string{}
	for _, p := range packages {
		list, err := output(p.dir, p.binary, "-test.list", "^Test")
		if err != nil {
			return nil, err
		}
		tests[p] = strings.Fields(list)
	}
	var jobs []job
	for _, pattern := range patterns {
		top, subtest, _ := strings.Cut(pattern, "/")
		wanted, err := regexp.Compile(anchor(top))
		if err != nil {
			return nil, err
		}
		for _, p := range packages {
			for _, test := range tests[p] {
				full := path.Join(test, subtest)
				name := p.importPath + " " + full
				planned := slices.ContainsFunc(jobs, func(j job) bool { return j.name == name })
				if wanted.MatchString(test) && !planned {
					jobs = append(jobs, job{name: name, pkg: p, selection: []string{"-test.run", anchor(full)}})
				}
			}
		}
	}
	return jobs, nil
}

// jobsOfPart returns those of the jobs from longJobs that are in a part.
func jobsOfPart(jobs []job, part int) ([]job, error) {
	slowest, err := readLongTests(slowestList)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(jobs, func(j job) bool {
		_, test, _ := strings.Cut(j.name, " ")
		return slices.Contains(slowest, test) != (part == 2)
	}), nil
}

// build brings the test binaries of the packages up to date. The go command does not link a binary
// again if the file at the destination was built from the same inputs.
func build(patterns []string, binaries string) ([]testPackage, error) {
	binaries, err := filepath.Abs(binaries)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(binaries, 0o755); err != nil {
		return nil, err
	}
	// Two runners may need the same binary, and one must not start the file that the other is writing.
	lock, err := os.Open(binaries)
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		return nil, err
	}

	all, err := listPackages("./...")
	if err != nil {
		return nil, err
	}
	packages, err := listPackages(patterns...)
	if err != nil {
		return nil, err
	}
	batches := map[string][]string{} // import paths by destination
	for i, p := range packages {
		dir := filepath.Join(binaries, strconv.Itoa(namesakesBefore(p, all)))
		packages[i].binary = filepath.Join(dir, path.Base(p.importPath)+".test")
		batches[dir] = append(batches[dir], p.importPath)
	}
	for dir, batch := range batches {
		// Stack traces do not need the symbol table, and writing it is a large part of a link.
		args := append([]string{"test", "-c", "-vet=off", "-ldflags=-s -w", "-o", dir + "/"}, batch...)
		if _, err := output(".", "go", args...); err != nil {
			return nil, err
		}
	}
	return packages, nil
}

// namesakesBefore counts the packages that sort before p and have the same last element. The go
// command names a test binary after that element, so tests/sim and internal/fabric/sim need
// different directories.
func namesakesBefore(p testPackage, all []testPackage) int {
	n := 0
	for _, other := range all {
		if other.importPath < p.importPath && path.Base(other.importPath) == path.Base(p.importPath) {
			n++
		}
	}
	return n
}

// listPackages returns the packages that match the patterns and have tests, in the order of the patterns.
func listPackages(patterns ...string) ([]testPackage, error) {
	const format = "{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}} {{.Dir}}{{end}}"
	list, err := output(".", "go", append([]string{"list", "-find", "-f", format}, patterns...)...)
	if err != nil {
		return nil, err
	}
	var packages []testPackage
	for line := range strings.Lines(list) {
		importPath, dir, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		packages = append(packages, testPackage{importPath: importPath, dir: dir})
	}
	return packages, nil
}

// output runs a program in dir, and returns its standard output.
func output(dir, program string, args ...string) (string, error) {
	cmd := exec.Command(program, args...)
	cmd.Dir = dir
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w\n%s", program, args[0], err, out)
	}
	return string(out), nil
}
