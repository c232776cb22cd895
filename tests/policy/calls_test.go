package policy

import (
	"go/ast"
	"go/token"
	"go/types"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// eachSource calls fn for every Go file of the tree.
func eachSource(t *testing.T, fn func(s *source)) {
	t.Helper()
	for _, p := range packages(t) {
		for _, s := range sources(t, p) {
			fn(s)
		}
	}
}

// Code branches on an error's kind, never on its text.
func TestNoBranchingOnErrorText(t *testing.T) {
	eachSource(t, func(s *source) {
		if s.test {
			return // tests may check user-facing messages
		}
		if s.path == "replicated/errors.go" {
			return // the errors of applications have no kind, and cross the network as text
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.BinaryExpr:
				if (n.Op == token.EQL || n.Op == token.NEQ) && (isErrorText(n.X) || isErrorText(n.Y)) {
					t.Errorf("%s compares the text of an error", s.at(n))
				}
			case *ast.CallExpr:
				sel, ok := n.Fun.(*ast.SelectorExpr)
				if !ok {
					return true
				}
				id, ok := sel.X.(*ast.Ident)
				if ok && (id.Name == "strings" || id.Name == "regexp") && slices.ContainsFunc(n.Args, isErrorText) {
					t.Errorf("%s searches the text of an error", s.at(n))
				}
			case *ast.SwitchStmt:
				if n.Tag != nil && isErrorText(n.Tag) {
					t.Errorf("%s switches on the text of an error", s.at(n))
				}
			}
			return true
		})
	})
}

// isErrorText recognises x.Error().
func isErrorText(e ast.Expr) bool {
	call, ok := e.(*ast.CallExpr)
	if !ok || len(call.Args) != 0 {
		return false
	}
	sel, ok := call.Fun.(*ast.SelectorExpr)
	return ok && sel.Sel.Name == "Error"
}

// Libraries return errors. Only commands and examples exit the process or print to stdout.
func TestOnlyCommandsExit(t *testing.T) {
	eachSource(t, func(s *source) {
		if s.pkg.Name == "main" || strings.HasPrefix(path.Base(s.path), "example_") {
			return
		}
		s.uses("log", func(sel *ast.SelectorExpr) {
			t.Errorf("%s uses package log (%s): log through the slog.Logger you were given",
				s.at(sel), sel.Sel.Name)
		})
		if s.test {
			return // TestMain calls os.Exit
		}
		s.uses("os", func(sel *ast.SelectorExpr) {
			if sel.Sel.Name == "Exit" {
				t.Errorf("%s calls os.Exit", s.at(sel))
			}
		})
		for _, name := range []string{"Print", "Println", "Printf"} {
			s.uses("fmt", func(sel *ast.SelectorExpr) {
				if sel.Sel.Name == name {
					t.Errorf("%s prints to the standard output", s.at(sel))
				}
			})
		}
	})
}

// restrictedImports maps each low-level package to the packages that may import it.
var restrictedImports = map[string][]string{
	"unsafe": {
		"internal/fabric", "internal/fabric/tcp", "internal/fabric/verbs", "nvm", "sst", "fusefs/internal/conn",
		"internal/linux/sched", "internal/linux/watchdog", "internal/linux/mountpoint", "internal/api/mountcall",
		"internal/linux/execpath",
	},
	"syscall": {
		"internal/fabric/tcp", "internal/fabric/verbs", "nvm", "fusefs", "internal/node", "internal/cli/devcluster",
		"internal/api/control", "cmd/dfs", "internal/linux/sched", "internal/linux/watchdog", "internal/api/clientlink",
		"internal/node/membership", "internal/node/datadir", "internal/streams/socket", "fusefs/internal/conn",
	},
}

// Only the listed packages import unsafe and syscall.
func TestRestrictedImports(t *testing.T) {
	eachSource(t, func(s *source) {
		for path, places := range restrictedImports {
			if !s.test && !strings.HasPrefix(s.path, "tests/") && s.imported(path) != "" &&
				!slices.Contains(places, s.pkg.short()) {
				t.Errorf("%s imports %s", s.path, path)
			}
		}
	})
}

// No hint proposes to delete a tree. dfs cannot know that the operator still has another copy when the command runs,
// so a hint says to move the files instead.
func TestNoHintDeletesData(t *testing.T) {
	destructive := regexp.MustCompile(`\brm -\w*r|\bmkfs\b|\bto destroy\b`)
	eachSource(t, func(s *source) {
		ast.Inspect(s.file, func(n ast.Node) bool {
			call, ok := n.(*ast.CallExpr)
			if !ok || s.test || types.ExprString(call.Fun) != "hint.Add" {
				return true
			}
			ast.Inspect(call, func(n ast.Node) bool {
				if text, ok := n.(*ast.BasicLit); ok && destructive.MatchString(text.Value) {
					t.Errorf("%s proposes to delete data: %s", s.at(text), text.Value)
				}
				return true
			})
			return true
		})
	})
}
