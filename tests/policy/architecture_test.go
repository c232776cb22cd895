package policy

import (
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

func itoa(n int) string { return strconv.Itoa(n) }

// table is tableOf for ARCHITECTURE.md.
func table(t *testing.T, header ...string) [][]string {
	t.Helper()
	return tableOf(t, "ARCHITECTURE.md", header...)
}

// tableOf returns the rows of the Markdown table in a file whose header has exactly these columns.
func tableOf(t *testing.T, file string, header ...string) [][]string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root(t), file))
	if err != nil {
		t.Fatal(err)
	}
	var rows [][]string
	inside := false
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSpace(line)
		if !strings.HasPrefix(line, "|") {
			inside = false
			continue
		}
		cells := strings.Split(strings.Trim(line, "|"), "|")
		for i := range cells {
			cells[i] = strings.TrimSpace(cells[i])
		}
		switch {
		case strings.Join(cells, "|") == strings.Join(header, "|"):
			inside = true
		case inside && len(cells) == len(header) && strings.Trim(cells[0], "-") != "":
			rows = append(rows, cells)
		}
	}
	if len(rows) == 0 {
		t.Fatalf("%s has no table with the columns %q", file, header)
	}
	return rows
}

var quoted = regexp.MustCompile("`([^`]+)`")

// names returns the backquoted strings in cell.
func names(cell string) []string {
	var all []string
	for _, m := range quoted.FindAllStringSubmatch(cell, -1) {
		all = append(all, m[1])
	}
	return all
}

// within reports whether an import path is dir or lies below it.
func within(path, dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }

// everywhere lists the directories that every package outside them may import.
var everywhere = []string{"internal/leaf", "internal/linux"}

// A package imports only from its own directory and from those that its row names.
func TestImportsFollowTheTree(t *testing.T) {
	allowed := map[string][]string{}
	for _, cells := range table(t, "directory", "contents", "may import") {
		for _, dir := range names(cells[0]) {
			allowed[dir] = append(names(cells[2]), dir)
			if !slices.Contains(everywhere, dir) {
				allowed[dir] = append(allowed[dir], everywhere...)
			}
			if _, err := os.Stat(filepath.Join(root(t), dir)); err != nil {
				t.Errorf("ARCHITECTURE.md has a row for %s: %v", dir, err)
			}
		}
	}
	for _, p := range packages(t) {
		if within(p.short(), "tests") {
			continue // tests may import any package
		}
		row := p.short()
		for row != "." && allowed[row] == nil {
			row = path.Dir(row)
		}
		if row == "." {
			t.Errorf("ARCHITECTURE.md has no row for the directory of %s", p.short())
			continue
		}
		for _, imp := range p.Imports {
			name, ours := strings.CutPrefix(imp, module)
			if ours && !slices.ContainsFunc(allowed[row], func(dir string) bool { return within(name, dir) }) {
				t.Errorf("%s imports %s, which the row of %s in ARCHITECTURE.md does not allow", p.short(), name, row)
			}
		}
	}
}

// No chain of imports follows a forbidden edge.
func TestForbiddenEdges(t *testing.T) {
	for _, cells := range table(t, "nothing in", "depends on", "so that") {
		for _, p := range packages(t) {
			if !slices.ContainsFunc(names(cells[0]), func(dir string) bool { return within(p.short(), dir) }) {
				continue
			}
			for _, to := range names(cells[1]) {
				if slices.ContainsFunc(p.Deps, func(dep string) bool { return within(strings.TrimPrefix(dep, module), to) }) {
					t.Errorf("%s depends on %s; ARCHITECTURE.md forbids that so that %s", p.short(), to, cells[2])
				}
			}
		}
	}
}

// Production code imports nothing under tests/.
func TestNothingImportsTests(t *testing.T) {
	for _, p := range packages(t) {
		for _, imp := range p.Imports {
			if strings.HasPrefix(imp, module+"tests/") && !strings.HasPrefix(p.short(), "tests/") {
				t.Errorf("%s imports %s", p.short(), imp)
			}
		}
	}
}

// The table in docs/dependencies.md lists exactly the modules that are imported, and justifies each.
func TestDependenciesAreJustified(t *testing.T) {
	listed := map[string]bool{}
	for _, cells := range tableOf(t, "docs/dependencies.md", "module", "why") {
		for _, name := range names(cells[0]) {
			listed[name] = false
		}
		if len(cells[1]) < 20 {
			t.Errorf("%s needs a justification", cells[0])
		}
	}
	for _, p := range packages(t) {
		for _, imp := range slices.Concat(p.Imports, p.TestImports, p.XTestImports) {
			if first, _, _ := strings.Cut(imp, "/"); !strings.Contains(first, ".") {
				continue // standard library or our own
			}
			found := false
			for name := range listed {
				if within(imp, name) {
					found, listed[name] = true, true
				}
			}
			if !found {
				t.Errorf("%s imports %s, which has no row in docs/dependencies.md", p.short(), imp)
			}
		}
	}
	for name, used := range listed {
		if !used {
			t.Errorf("docs/dependencies.md lists %s, but no package imports it", name)
		}
	}
}

// Every Go file that the guides to the code mention exists.
func TestGuidesNameRealFiles(t *testing.T) {
	for _, guide := range []string{"ARCHITECTURE.md", "docs/internals.md"} {
		checkNamedFiles(t, guide)
	}
}

func checkNamedFiles(t *testing.T, guide string) {
	text, err := os.ReadFile(filepath.Join(root(t), guide))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names(string(text)) {
		if !strings.HasSuffix(name, ".go") || !strings.Contains(name, "/") {
			continue
		}
		if _, err := os.Stat(filepath.Join(root(t), name)); err != nil {
			t.Errorf("%s names %s: %v", guide, name, err)
		}
	}
}
