package value

import (
	"encoding/binary"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"

	"dfs/internal/leaf/codec"
)

// A Shape lists the fields of the structs within a type that has no plan, including the unexported
// ones. It leaves out the insides of the standard library's types, except for the exported fields
// of generic ones. The first struct stands for all types without fields, and the second for the value
// itself.
type Shape [][]shapeField

type shapeField struct {
	name   string
	target int // the index in the Shape of the struct that the field holds
}

const (
	maxShapePaths = 256  // a host could not announce many more
	maxShapeDepth = 1000 // keeps a client's shape from exhausting the stack
)

// standardRoots are the first elements of the standard library's import paths. A path without a dot
// does not tell, because a module may have such a name.
var standardRoots = strings.Fields(`archive bufio bytes compress container context crypto database debug embed
	encoding expvar flag go hash html image index io log math mime net os plugin reflect regexp runtime sort strconv
	strings structs sync syscall testing text time unicode unique weak`)

// isLeftOut reports whether shapes leave out the insides of a package's types. Every generated protobuf
// message points to its runtime's tables, which have over a hundred fields and none of its data.
func isLeftOut(pkgPath string) bool {
	root, _, _ := strings.Cut(pkgPath, "/")
	return slices.Contains(standardRoots, root) || strings.HasPrefix(pkgPath, "google.golang.org/protobuf/internal/")
}

// ShapeOf returns the shape of v. Unless all is set, it leaves out v's own fields that are zero.
func ShapeOf(v reflect.Value, all bool) Shape {
	b := newShaper(v.Type().PkgPath())
	if v.Kind() != reflect.Struct {
		b.add(1, "", v.Type())
		return b.shape
	}
	b.addFields(1, v.Type(), func(f reflect.StructField) bool {
		// Reading an atomic value would be a race.
		return all || strings.HasPrefix(f.Type.PkgPath(), "sync") || !v.FieldByIndex(f.Index).IsZero()
	})
	return b.shape
}

// shapeOfType returns the shape of a type that encodes itself, as one field without a name.
func shapeOfType(t reflect.Type) Shape {
	b := newShaper("")
	b.add(1, "", t)
	return b.shape
}

// OpaqueShape returns the shape of the parts of the type that encode themselves. Their paths are the
// names of its outermost fields.
func (p *Plan) OpaqueShape() (Shape, error) {
	if !p.HasOpaque() {
		return Shape{nil, nil}, nil
	}
	paths, err := p.Paths()
	b := newShaper("")
	for _, at := range paths.opaque {
		b.add(1, at.path, at.plan.typ)
	}
	return b.shape, err
}

// Restrict removes the outermost fields of s that other lacks.
func (s Shape) Restrict(other Shape) {
	s[1] = slices.DeleteFunc(s[1], func(f shapeField) bool {
		return !slices.ContainsFunc(other[1], func(o shapeField) bool { return o.name == f.name })
	})
}

type shaper struct {
	shape   Shape
	indexes map[reflect.Type]int
	home    string // the package of the value
}

func newShaper(home string) *shaper { return &shaper{Shape{nil, nil}, map[reflect.Type]int{}, home} }

func (b *shaper) addFields(to int, t reflect.Type, wanted func(reflect.StructField) bool) {
	for f := range t.Fields() {
		holdsNoData := f.Type.PkgPath() == "sync" && f.Type.Name() != "Map"
		if name, _ := nameOf(f); name != "" && !holdsNoData && wanted(f) {
			b.add(to, "."+f.Name, f.Type) // the type's own encoder may ignore the name in the tag
		}
	}
}

// add adds a field to a struct. It looks through pointers, lists and maps.
func (b *shaper) add(to int, name string, t reflect.Type) {
	containers := []reflect.Kind{reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map}
	var outer []reflect.Type
	for key := name; slices.Contains(containers, t.Kind()) && !slices.Contains(outer, t); t = t.Elem() {
		outer = append(outer, t)
		if t.Kind() == reflect.Map && b.index(t.Key()) != 0 {
			key += "[key]"
			b.add(to, key, t.Key())
		}
	}
	target := b.index(t)
	b.shape[to] = append(b.shape[to], shapeField{name, target})
}

// index returns the index of a type, which it adds if necessary.
func (b *shaper) index(t reflect.Type) int {
	// A generic type such as sql.Null holds the application's types, which may change.
	leftOut := t.PkgPath() != b.home && isLeftOut(t.PkgPath())
	generic := strings.Contains(t.Name(), "[")
	if t.Kind() != reflect.Struct || leftOut && !generic {
		return 0
	}
	if b.indexes[t] == 0 {
		b.indexes[t] = len(b.shape)
		b.shape = append(b.shape, nil)
		b.addFields(b.indexes[t], t, func(f reflect.StructField) bool { return !leftOut || f.IsExported() })
	}
	return b.indexes[t]
}

// NumFields returns the number of fields in all structs.
func (s Shape) NumFields() int { return len(slices.Concat(s...)) }

// paths names the fields as Paths does, sorted. A shape that has all of them lacks nothing of s. If
// there are too many, a hash stands for them, which only an equal shape has.
func (s Shape) paths() (all []string) {
	open := map[int]string{}
	var visit func(index int, path string)
	visit = func(index int, path string) {
		if outer, ok := open[index]; ok {
			all = append(all, repetition(path, outer))
			return
		}
		open[index] = path
		defer delete(open, index)
		for _, f := range s[index] {
			if len(all) > maxShapePaths {
				return
			} else if f.name != "" {
				all = append(all, path+f.name)
			}
			visit(f.target, path+f.name)
		}
	}
	visit(1, "")
	if len(all) > maxShapePaths {
		return []string{fmt.Sprintf(" (whose fields have the hash %016x)", xxhash.Sum64(s.Append(nil)))}
	}
	slices.Sort(all)
	return all
}

// Append appends the encoding of s.
func (s Shape) Append(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(s)))
	for _, fields := range s {
		b = binary.AppendUvarint(b, uint64(len(fields)))
		for _, f := range fields {
			b = binary.AppendUvarint(codec.AppendBytes(b, f.name), uint64(f.target))
		}
	}
	return b
}

// ReadShape decodes a shape. The result is valid only if d has not failed.
func ReadShape(d *codec.Decoder) Shape {
	n := d.Count(d.Len())
	d.Require(n >= 2)
	return codec.List(n, func() []shapeField {
		return codec.List(d.Count(d.Len()), func() shapeField {
			name := d.String(d.Len())
			target := d.Uvarint()
			d.Require(target < uint64(n))
			return shapeField{name, int(target)}
		})
	})
}

// Lacks returns the path of a field that other has and s lacks, if there is one.
func (s Shape) Lacks(other Shape) (path string, found bool) {
	seen := map[[2]int]bool{}
	var visit func(ours, theirs, depth int) (string, bool)
	visit = func(ours, theirs, depth int) (string, bool) {
		if seen[[2]int{ours, theirs}] {
			return "", false
		} else if depth > maxShapeDepth {
			return " (which is nested too deeply)", true
		}
		seen[[2]int{ours, theirs}] = true
		for _, f := range other[theirs] {
			i := slices.IndexFunc(s[ours], func(own shapeField) bool { return own.name == f.name })
			if i < 0 {
				return f.name, true
			} else if rest, found := visit(s[ours][i].target, f.target, depth+1); found {
				return f.name + rest, true
			}
		}
		return "", false
	}
	return visit(1, 1, 0)
}
