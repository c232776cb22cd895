package mutants

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"slices"
	"strconv"
	"strings"
)

// switchPath is the import path of the package that selects the active mutant. It exists only in
// the build overlay.
const switchPath = "dfs/tests/mutants/alive"

// switchSource is the source of the package at switchPath. A mutant's number is its position in the
// table, starting at 1; 0 selects the original code.
const switchSource = `package alive

import (
	"os"
	"strconv"
)

// Mutant is the number of the active mutant.
var Mutant, _ = strconv.Atoi(os.Getenv("DFS_MUTANT"))
`

// patch replaces a byte range of a file.
type patch struct {
	from, to int
	text     string
}

// apply applies the patches to text. They must not overlap.
func apply(text string, patches []patch) string {
	slices.SortStableFunc(patches, func(a, b patch) int { return a.from - b.from })
	var b strings.Builder
	at := 0
	for _, p := range patches {
		b.WriteString(text[at:p.from])
		b.WriteString(p.text)
		at = p.to
	}
	b.WriteString(text[at:])
	return b.String()
}

// source is a parsed source file and its mutants.
type source struct {
	text    string
	fset    *token.FileSet
	file    *ast.File
	mutants map[*ast.FuncDecl]map[int][]patch // by function and number of the mutant
}

func parse(path, text string) (*source, error) {
	s := &source{text: text, fset: token.NewFileSet(), mutants: map[*ast.FuncDecl]map[int][]patch{}}
	var err error
	s.file, err = parser.ParseFile(s.fset, path, text, parser.ParseComments|parser.SkipObjectResolution)
	return s, err
}

func (s *source) offset(p token.Pos) int { return s.fset.Position(p).Offset }

// add records an edit of mutant n. The edit must lie within one function body.
func (s *source) add(n int, e edit) error {
	if count := strings.Count(s.text, e.old); count != 1 {
		return fmt.Errorf("%s contains the old text %d times, want once: %q", e.file, count, e.old)
	}
	p := patch{text: e.new}
	p.from = strings.Index(s.text, e.old)
	p.to = p.from + len(e.old)
	for _, d := range s.file.Decls {
		f, ok := d.(*ast.FuncDecl)
		if !ok || f.Body == nil || p.from <= s.offset(f.Body.Lbrace) || p.to > s.offset(f.Body.Rbrace) {
			continue
		}
		if s.mutants[f] == nil {
			s.mutants[f] = map[int][]patch{}
		}
		s.mutants[f][n] = append(s.mutants[f][n], p)
		return nil
	}
	return fmt.Errorf("%s: the old text is not inside one function body: %q", e.file, e.old)
}

// weave returns the instrumented file, in which each function that has mutants starts by
// dispatching to the copy for the active mutant.
func (s *source) weave() (string, error) {
	var patches []patch
	var copies strings.Builder
	for _, d := range s.file.Decls {
		f, ok := d.(*ast.FuncDecl)
		if !ok || s.mutants[f] == nil {
			continue
		}
		names, call := s.signature(f)
		patches = append(patches, names...)
		var numbers []int
		for n := range s.mutants[f] {
			numbers = append(numbers, n)
		}
		slices.Sort(numbers)
		turn := " switch alive_.Mutant {"
		for _, n := range numbers {
			name := f.Name.Name + "_mutant" + strconv.Itoa(n)
			turn += fmt.Sprintf(" case %d: ", n)
			if f.Type.Results != nil {
				turn += "return "
			}
			turn += strings.Replace(call, "\x00", name, 1)
			if f.Type.Results == nil {
				turn += "; return"
			}
			turn += ";"
			edits := append(slices.Clone(names), s.mutants[f][n]...)
			edits = append(edits, patch{s.offset(f.Name.Pos()), s.offset(f.Name.End()), name})
			fmt.Fprintf(&copies, "\n//line mutant%d.go:1\n%s\n", n, s.part(f, edits))
		}
		at := s.offset(f.Body.Lbrace) + 1
		patches = append(patches, patch{at, at, turn + " }; "})
	}
	at := s.offset(s.file.Name.End())
	patches = append(patches, patch{at, at, "; import alive_ " + strconv.Quote(switchPath)})
	text := apply(s.text, patches) + copies.String()
	_, err := parser.ParseFile(token.NewFileSet(), "woven", text, parser.SkipObjectResolution)
	return text, err
}

// part returns the source of f with the patches applied. Their offsets are relative to the file.
func (s *source) part(f *ast.FuncDecl, patches []patch) string {
	from, to := s.offset(f.Type.Pos()), s.offset(f.End())
	for i := range patches {
		patches[i].from -= from
		patches[i].to -= from
	}
	return apply(s.text[from:to], patches)
}

// signature returns patches that name every parameter of f, and a call expression that forwards
// those parameters. A NUL byte in the call stands for the function's name.
func (s *source) signature(f *ast.FuncDecl) (patches []patch, call string) {
	unnamed := 0
	name := func() string { unnamed++; return "arg" + strconv.Itoa(unnamed) + "_" }
	list := func(fields *ast.FieldList) (args []string) {
		for _, field := range fields.List {
			names := []string{}
			for _, id := range field.Names {
				if id.Name == "_" {
					id = &ast.Ident{NamePos: id.NamePos, Name: name()}
					patches = append(patches, patch{s.offset(id.NamePos), s.offset(id.NamePos) + 1, id.Name})
				}
				names = append(names, id.Name)
			}
			if len(field.Names) == 0 {
				names = append(names, name())
				at := s.offset(field.Type.Pos())
				patches = append(patches, patch{at, at, names[0] + " "})
			}
			if _, ok := field.Type.(*ast.Ellipsis); ok {
				names[len(names)-1] += "..."
			}
			args = append(args, names...)
		}
		return args
	}
	if f.Recv != nil {
		call = list(f.Recv)[0] + "."
	}
	return patches, call + "\x00(" + strings.Join(list(f.Type.Params), ", ") + ")"
}
