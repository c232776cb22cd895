package policy

import (
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// invariant matches the first line of a numbered invariant.
var invariant = regexp.MustCompile(`(?m)^\s*([A-Z]{1,2}[0-9]{1,2})  `)

// heading matches the heading of the list of invariants.
var heading = regexp.MustCompile(`(?m)^// (# )?Invariants`)

// Every package documents its purpose.
func TestEveryPackageHasADoc(t *testing.T) {
	for _, p := range packages(t) {
		if p.Name == "main" {
			continue // commands are documented by --help
		}
		if strings.HasSuffix(p.Name, "test") && !strings.HasPrefix(p.short(), "tests/") {
			continue // a conformance suite tests the invariants of another package
		}
		if _, err := os.Stat(filepath.Join(p.Dir, "doc.go")); err != nil {
			t.Errorf("%s has no doc.go", p.short())
		}
	}
}

// invariants returns the numbers that a doc.go declares.
func invariants(doc string) []string {
	at := heading.FindStringIndex(doc)
	if at == nil {
		return nil
	}
	list := doc[at[1]:]
	var numbers []string
	for _, m := range invariant.FindAllStringSubmatch(strings.ReplaceAll(list, "//", ""), -1) {
		numbers = append(numbers, m[1])
	}
	return numbers
}

// Every invariant is cited by a test in its package, in a subpackage or under tests/.
func TestEveryInvariantIsCitedByATest(t *testing.T) {
	all := packages(t)
	cited := func(p *pkg, number string) bool {
		word := regexp.MustCompile(`\b` + number + `\b`)
		for _, q := range all {
			near := q == p || strings.HasPrefix(q.ImportPath, p.ImportPath+"/") ||
				strings.HasPrefix(q.short(), "tests/")
			if !near {
				continue
			}
			files := slices.Concat(q.TestGoFiles, q.XTestGoFiles)
			if path.Base(q.short()) != "policy" &&
				(strings.HasSuffix(q.short(), "test") || strings.HasPrefix(q.short(), "tests/")) {
				files = append(files, q.GoFiles...) // conformance suites and harnesses are tests too
			}
			for _, name := range files {
				if name == "doc.go" {
					continue
				}
				if text, err := os.ReadFile(filepath.Join(q.Dir, name)); err == nil && word.Match(text) {
					return true
				}
			}
			if goldenCites(filepath.Join(q.Dir, "testdata"), word) {
				return true
			}
		}
		return false
	}
	for _, p := range all {
		text, err := os.ReadFile(filepath.Join(p.Dir, "doc.go"))
		if err != nil || strings.HasPrefix(p.short(), "tests/") {
			continue // test packages are exempt
		}
		for _, number := range invariants(string(text)) {
			if !cited(p, number) {
				t.Errorf("invariant %s of %s is cited by no test", number, p.short())
			}
		}
	}
}

// The name of an invariant has one meaning, so a reader can search for the name that a comment cites.
func TestInvariantNamesAreUnique(t *testing.T) {
	declaration := regexp.MustCompile(`(?m)^//\t([A-Z]{1,2}[0-9]{1,2}) `)
	declaredBy := map[string]string{}
	for _, p := range packages(t) {
		text, _ := os.ReadFile(filepath.Join(p.Dir, "doc.go")) // a command has none
		for _, m := range declaration.FindAllStringSubmatch(string(text), -1) {
			if other, taken := declaredBy[m[1]]; taken {
				t.Errorf("both %s and %s have an invariant %s", other, p.short(), m[1])
			}
			declaredBy[m[1]] = p.short()
		}
	}
	if len(declaredBy) == 0 {
		t.Error("found no invariant")
	}
}

// goldenCites reports whether a golden script under dir matches word.
func goldenCites(dir string, word *regexp.Regexp) bool {
	found := false
	filepath.WalkDir(dir, func(name string, d os.DirEntry, err error) error {
		if err == nil && !d.IsDir() && strings.HasSuffix(name, ".txt") {
			text, err := os.ReadFile(name)
			found = found || err == nil && word.Match(text)
		}
		return nil
	})
	return found
}

// vague lists package names that do not describe their contents.
var vague = []string{"util", "utils", "common", "helper", "helpers", "misc", "types", "base", "shared", "lib"}

func TestPackageNamesAreSpecific(t *testing.T) {
	for _, p := range packages(t) {
		for part := range strings.SplitSeq(p.short(), "/") {
			if slices.Contains(vague, part) {
				t.Errorf("package %s: the name %q is too vague", p.short(), part)
			}
		}
	}
}

// The tour in the README has the same commands as scripts/demo.
func TestReadmeShowsTheDemo(t *testing.T) {
	commands := func(name string, line *regexp.Regexp) (found []string) {
		text, err := os.ReadFile(filepath.Join(root(t), name))
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range line.FindAllStringSubmatch(string(text), -1) {
			found = append(found, m[1])
		}
		return found
	}
	shown := commands("README.md", regexp.MustCompile(`(?m)^    \$ (.*)$`))
	run := commands("scripts/demo", regexp.MustCompile(`(?m)^try '(.*)'( \d+)?$`))
	if !slices.Equal(shown, run) {
		t.Errorf("the tour of README.md has the commands\n%s\nscripts/demo has\n%s",
			strings.Join(shown, "\n"), strings.Join(run, "\n"))
	}
}

var (
	markdownLink    = regexp.MustCompile(`\]\(([^):"\s]*?)(?:#([^)\s]+))?\)`)
	markdownHeading = regexp.MustCompile(`(?m)^#+ (.*)$`)
	notInAnchors    = regexp.MustCompile(`[^a-z0-9 _-]`)
)

// Every relative link in the documentation leads to a file, and to a heading in it if it names one.
func TestLinksResolve(t *testing.T) {
	top, _ := filepath.Glob(filepath.Join(root(t), "*.md"))
	docs, _ := filepath.Glob(filepath.Join(root(t), "docs", "*.md"))
	for _, page := range slices.Concat(top, docs) {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, link := range markdownLink.FindAllStringSubmatch(string(text), -1) {
			target := page
			if link[1] != "" {
				target = filepath.Join(filepath.Dir(page), link[1])
			}
			if _, err := os.Stat(target); err != nil || link[2] != "" && !slices.Contains(anchors(target), link[2]) {
				t.Errorf("%s has the broken link %s", filepath.Base(page), link[0][1:])
			}
		}
	}
}

// anchors returns the fragments that lead to the headings of a page.
func anchors(page string) (all []string) {
	text, _ := os.ReadFile(page) // a directory has none
	for _, h := range markdownHeading.FindAllStringSubmatch(string(text), -1) {
		all = append(all, strings.ReplaceAll(notInAnchors.ReplaceAllString(strings.ToLower(h[1]), ""), " ", "-"))
	}
	return all
}
