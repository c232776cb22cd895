package policy

import (
	"go/ast"
	"go/token"
	"slices"
	"strings"
	"testing"
)

// pure lists the deterministic core packages. Do not remove entries.
var pure = []string{
	"internal/leaf/ids", "internal/leaf/errs", "internal/leaf/hlc", "internal/leaf/codec", "versionlog/record", "internal/leaf/retention",
	"internal/leaf/footprint",
	"sst", "multicast", "views", "shards/arbiter", "namespace", "internal/fs/contents", "internal/streams",
	"internal/service/order", "namespace/locks", "namespace/retain", "namespace/internal/opcode", "namespace/internal/table",
}

// impure maps each import that is forbidden in a core to the reason.
var impure = map[string]string{
	"context":               "a core does not block",
	"crypto/rand":           "randomness is an argument",
	"io/fs":                 "no I/O",
	"io/ioutil":             "no I/O",
	"log":                   "a core returns effects",
	"log/slog":              "a core returns effects",
	"math/rand":             "randomness is an argument",
	"math/rand/v2":          "randomness is an argument",
	"net":                   "no I/O",
	"os":                    "no I/O",
	"os/exec":               "no I/O",
	"os/signal":             "no I/O",
	"path/filepath":         "no I/O",
	"runtime":               "a core is host-independent",
	"sync":                  "one goroutine owns a core",
	"sync/atomic":           "one goroutine owns a core",
	"syscall":               "no I/O",
	"unsafe":                "unsafe belongs in fabric and nvm",
	"golang.org/x/sys/unix": "no I/O",
}

// exemptions maps a file to the forbidden import that it may use.
var exemptions = map[string]string{
	"sst/mem.go": "sync/atomic", // reads rows that the fabric writes concurrently
}

// clock lists the members of package time that depend on the host's clock or time zone.
var clock = []string{
	"Now", "Since", "Until", "Sleep", "After", "AfterFunc", "Tick", "NewTimer", "NewTicker", "Local", "LoadLocation",
}

// Cores do no I/O, read no clock, and have neither goroutines nor locks nor channels.
func TestCoresArePure(t *testing.T) {
	found := 0
	for _, p := range packages(t) {
		if !slices.Contains(pure, p.short()) {
			continue
		}
		found++
		for _, s := range sources(t, p) {
			if s.test {
				continue
			}
			for _, imp := range s.file.Imports {
				path := strings.Trim(imp.Path.Value, `"`)
				if why := impure[path]; why != "" && exemptions[s.path] != path || strings.HasPrefix(path, "net/") {
					t.Errorf("%s imports %s: %s", s.at(imp), path, why)
				}
			}
			s.uses("time", func(sel *ast.SelectorExpr) {
				if slices.Contains(clock, sel.Sel.Name) {
					t.Errorf("%s uses time.%s: time is an argument", s.at(sel), sel.Sel.Name)
				}
			})
			ast.Inspect(s.file, func(n ast.Node) bool {
				if what := concurrent(n); what != "" {
					t.Errorf("%s has %s: one goroutine owns a core", s.at(n), what)
				}
				return true
			})
		}
	}
	if found != len(pure) {
		t.Errorf("found only %d of the %d pure packages", found, len(pure))
	}
}

// concurrent describes n if it is a concurrency construct, and returns "" otherwise.
func concurrent(n ast.Node) string {
	switch n := n.(type) {
	case *ast.GoStmt:
		return "a go statement"
	case *ast.SelectStmt:
		return "a select statement"
	case *ast.SendStmt:
		return "a channel send"
	case *ast.ChanType:
		return "a channel type"
	case *ast.UnaryExpr:
		if n.Op == token.ARROW {
			return "a channel receive"
		}
	}
	return ""
}

// A replicated state machine must not depend on map iteration order. The check recognizes only
// maps declared in the same file. To allow a loop, explain it in a comment that contains "any
// order", on the same or the preceding line.
func TestStateMachinesDoNotRangeOverMaps(t *testing.T) {
	for _, p := range packages(t) {
		if !slices.Contains(pure, p.short()) {
			continue
		}
		for _, s := range sources(t, p) {
			if s.test {
				continue
			}
			maps := mapNames(s.file)
			harmless := map[int]bool{}
			for _, group := range s.file.Comments {
				if strings.Contains(group.Text(), "any order") {
					line := s.fset.Position(group.End()).Line
					harmless[line], harmless[line+1] = true, true
				}
			}
			ast.Inspect(s.file, func(n ast.Node) bool {
				loop, ok := n.(*ast.RangeStmt)
				if ok && maps[lastName(loop.X)] && !harmless[s.fset.Position(loop.Pos()).Line] {
					t.Errorf("%s ranges over a map: sort the keys, or say why it may happen in any order",
						s.at(loop))
				}
				return true
			})
		}
	}
}

// mapNames collects the names of fields, parameters and variables that the file declares as maps.
func mapNames(f *ast.File) map[string]bool {
	found := map[string]bool{}
	isMap := func(e ast.Expr) bool {
		switch e := e.(type) {
		case *ast.MapType:
			return true
		case *ast.CompositeLit:
			_, ok := e.Type.(*ast.MapType)
			return ok
		case *ast.CallExpr:
			if id, ok := e.Fun.(*ast.Ident); ok && id.Name == "make" && len(e.Args) > 0 {
				_, ok := e.Args[0].(*ast.MapType)
				return ok
			}
		}
		return false
	}
	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.Field:
			for _, name := range n.Names {
				if isMap(n.Type) {
					found[name.Name] = true
				}
			}
		case *ast.ValueSpec:
			for i, name := range n.Names {
				if n.Type != nil && isMap(n.Type) || i < len(n.Values) && isMap(n.Values[i]) {
					found[name.Name] = true
				}
			}
		case *ast.AssignStmt:
			for i, left := range n.Lhs {
				if i < len(n.Rhs) && isMap(n.Rhs[i]) {
					found[lastName(left)] = true
				}
			}
		}
		return true
	})
	delete(found, "")
	return found
}

// lastName returns x for x and for a.b.x.
func lastName(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		return e.Sel.Name
	}
	return ""
}
