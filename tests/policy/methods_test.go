package policy

import (
	"go/ast"
	"maps"
	"slices"
	"strings"
	"testing"
)

// maxMethods is the most methods that a type may have. Every method can touch every field, so a
// reader must know them all before changing one.
const maxMethods = 100

// oversized has the types that exceed maxMethods. Do not add entries.
var oversized = []string{
	"fusefs.filesystem", "fusefs.vfsKernel", "fusefs.withProbes", "internal/fs/fsstore.Store",
	"internal/node/maintenance.defragmenter", "internal/node/maintenance.worker", "shards.Node", "versionlog.Log",
}

// A typeName is a type of the module, as in "internal/fs/vfs.FS".
type typeName string

// methodSets has the types of the module, without those of tests.
type methodSets struct {
	declared map[typeName][]string
	embedded map[typeName][]typeName
}

// No type has more than maxMethods. Unexported methods count, and so do the methods that a type gets
// by embedding, or else a split into embedded parts would pass.
func TestTypesHaveFewMethods(t *testing.T) {
	sets := methodSets{declared: map[typeName][]string{}, embedded: map[typeName][]typeName{}}
	for _, p := range packages(t) {
		if strings.HasPrefix(p.short(), "tests/") || strings.HasSuffix(p.short(), "test") {
			continue // a harness embeds what it tests
		}
		for _, s := range sources(t, p) {
			if !s.test {
				sets.add(s)
			}
		}
	}
	left := slices.Clone(oversized)
	for _, name := range slices.Sorted(maps.Keys(sets.declared)) {
		methods := map[string]bool{}
		sets.collect(name, methods, map[typeName]bool{})
		if len(methods) <= maxMethods {
			continue
		}
		if !slices.Contains(oversized, string(name)) {
			t.Errorf("%s has %d methods, more than %d: make a part of it a type of its own", name, len(methods), maxMethods)
		}
		left = slices.DeleteFunc(left, func(other string) bool { return other == string(name) })
	}
	for _, name := range left {
		t.Errorf("%s is no longer oversized: remove it from the list", name)
	}
}

// add records the types and the methods of a file.
func (m methodSets) add(s *source) {
	for _, decl := range s.file.Decls {
		switch decl := decl.(type) {
		case *ast.FuncDecl:
			if decl.Recv != nil {
				name := resolve(s, decl.Recv.List[0].Type)
				m.declared[name] = append(m.declared[name], decl.Name.Name)
			}
		case *ast.GenDecl:
			for _, spec := range decl.Specs {
				if spec, ok := spec.(*ast.TypeSpec); ok {
					m.addType(s, spec)
				}
			}
		}
	}
}

func (m methodSets) addType(s *source, spec *ast.TypeSpec) {
	name := resolve(s, spec.Name)
	methods := m.declared[name]
	var members []*ast.Field
	switch t := spec.Type.(type) {
	case *ast.StructType:
		members = t.Fields.List
	case *ast.InterfaceType:
		members = t.Methods.List
		for _, member := range members {
			for _, method := range member.Names {
				methods = append(methods, method.Name)
			}
		}
	}
	m.declared[name] = methods
	for _, member := range members {
		if member.Names == nil {
			m.embedded[name] = append(m.embedded[name], resolve(s, member.Type))
		}
	}
}

// collect adds the names of a type's methods to methods.
func (m methodSets) collect(name typeName, methods map[string]bool, visited map[typeName]bool) {
	if visited[name] {
		return
	}
	visited[name] = true
	for _, method := range m.declared[name] {
		methods[method] = true
	}
	for _, part := range m.embedded[name] {
		m.collect(part, methods, visited)
	}
}

// resolve returns the type that a receiver or an embedded field names, or "" for a type of another module.
func resolve(s *source, expr ast.Expr) typeName {
	switch e := expr.(type) {
	case *ast.Ident:
		return typeName(s.pkg.short() + "." + e.Name)
	case *ast.StarExpr:
		return resolve(s, e.X)
	case *ast.IndexExpr:
		return resolve(s, e.X)
	case *ast.IndexListExpr:
		return resolve(s, e.X)
	case *ast.SelectorExpr:
		for _, imported := range s.pkg.Imports {
			if strings.HasPrefix(imported, module) && s.imported(imported) == e.X.(*ast.Ident).Name {
				return typeName(strings.TrimPrefix(imported, module) + "." + e.Sel.Name)
			}
		}
	}
	return ""
}
