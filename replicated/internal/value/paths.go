package value

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// maxPaths bounds the paths of a type, whose number can grow exponentially with that of its structs.
const maxPaths = 100_000

// Paths names the fields within a type by the way to them, such as .Items.ID. If a program has all
// paths that a message sets, with one of their Types, it can decode the message, whatever its Go types
// are called. A message that is no struct has the empty path.
//
// Where a type contains itself, the paths start over at the outer occurrence. That step has a path of
// its own, so that a recursive type differs from one that only begins like it.
//
// The paths continue into the Shape of a type that encodes itself. A value of that type sets all of
// them unless it is zero, because nothing tells how its encoding treats a field that is zero.
type Paths struct {
	root *place
	all  map[string]*Plan // nil for a repetition, and for raw bytes

	opaque []*place        // the types that encode themselves
	inner  map[string]bool // the paths within those
}

// A place is one occurrence of a type within another.
type place struct {
	plan      *Plan
	path      string
	key, elem *place
	fields    []*place // in the order of plan.fields
	outer     *place   // if not nil, the occurrence that this one repeats
	inner     []string // the paths within a type that encodes itself
}

// Paths returns the paths of the type. p is nil for raw bytes.
func (p *Plan) Paths() (_ Paths, err error) {
	defer catch(&err)
	all := map[string]*Plan{}
	inner := map[string]bool{}
	open := map[*Plan]*place{}
	var opaque []*place
	var visit func(p *Plan, path string) *place
	visit = func(p *Plan, path string) *place {
		if p == nil {
			return nil
		} else if len(all) > maxPaths {
			fail("the argument has more than %d nested fields; pass IDs in place of a graph of types", maxPaths)
		}
		at := &place{plan: p, path: path, outer: open[p]}
		if at.outer != nil {
			at.path = repetition(path, at.outer.path)
			all[at.path] = nil
			return at
		}
		open[p] = at
		if p.isOpaque() {
			opaque = append(opaque, at)
			for _, rest := range p.shape.paths() {
				at.inner = append(at.inner, path+rest)
				inner[path+rest] = true
			}
		}
		defer delete(open, p)
		at.key, at.elem = visit(p.key, path+"[key]"), visit(p.elem, path)
		for _, f := range p.fields {
			all[path+"."+f.name] = f.plan
			at.fields = append(at.fields, visit(f.plan, path+"."+f.name))
		}
		return at
	}
	root := visit(p, "")
	if p == nil || p.form(nil) != "struct" {
		all[""] = p
	}
	return Paths{root, all, opaque, inner}, nil
}

func repetition(path, outer string) string { return fmt.Sprintf("%s (which repeats %q)", path, outer) }

// form describes a type as far as its encoding goes, without the fields of structs. outer has the
// types that contain it.
func (p *Plan) form(outer []*Plan) string {
	if slices.Contains(outer, p) {
		return "itself"
	}
	outer = append(outer, p)
	switch p.kind {
	case reflect.Pointer:
		return "*" + p.elem.form(outer) // only a pointer can decode a second reference to a value
	case reflect.Slice:
		return "[]" + p.elem.form(outer)
	case reflect.Array:
		return fmt.Sprintf("[%d]%s", p.typ.Len(), p.elem.form(outer))
	case reflect.Map:
		return fmt.Sprintf("map[%s]%s", p.key.form(outer), p.elem.form(outer))
	case reflect.Int, reflect.Uint:
		return fmt.Sprintf("%v%d", p.kind, p.typ.Bits())
	case kindTime:
		return "time"
	case kindSelf:
		if p.isOpaque() {
			return "marshaler"
		}
		return p.typ.String()
	}
	return p.kind.String()
}

// widths lists the types of numbers. Each holds all values of those before it in its row.
var widths = [][]string{
	{"int8", "int16", "int32", "int64"}, {"uint8", "uint16", "uint32", "uint64"}, {"float32", "float64"},
}

// Types returns the type at a path, such as []int32, and then the wider ones that can decode it.
func (ps Paths) Types(path string) []string {
	if ps.root == nil {
		return []string{"raw bytes"}
	} else if ps.inner[path] {
		return []string{"a part of a type that encodes itself"}
	} else if ps.all[path] == nil {
		return []string{"a recursive type"}
	}
	form := ps.all[path].form(nil)
	types := []string{form}
	last := strings.LastIndexAny(form, "]*") + 1
	if last > 0 && form[last:] == "uint8" { // bytes have an encoding of their own
		return types
	}
	for _, row := range widths {
		if i := slices.Index(row, form[last:]); i >= 0 {
			for _, wider := range row[i+1:] {
				types = append(types, form[:last]+wider)
			}
		}
	}
	return types
}

// Plain returns the paths outside the types that encode themselves, sorted.
func (ps Paths) Plain() []string { return slices.Sorted(maps.Keys(ps.all)) }

// Inner returns the other paths, sorted.
func (ps Paths) Inner() []string { return slices.Sorted(maps.Keys(ps.inner)) }

// Set returns the paths that are not zero in the message to which ptr points, sorted. The message must
// be one that AppendMessage accepts.
func (ps Paths) Set(ptr any) []string {
	type part struct {
		*place
		v reflect.Value
	}
	type pointer struct {
		*place
		address uintptr
	}
	if ps.root == nil {
		return []string{""}
	}
	var e encoder
	set := map[string]bool{}
	seen := map[pointer]bool{}
	for todo := []part{{ps.root, reflect.ValueOf(ptr).Elem()}}; len(todo) > 0; {
		at := todo[len(todo)-1]
		todo = todo[:len(todo)-1]
		if at.place == nil || at.plan.isBytes() || e.isZero(at.plan, at.v) {
			continue
		}
		if at.place == ps.root && ps.all[""] != nil {
			set[""] = true
		}
		if at.outer != nil {
			set[at.path] = true
			at.place = at.outer
		}
		switch at.plan.kind {
		case kindSelf:
			for _, path := range at.inner {
				set[path] = true
			}
		case reflect.Struct:
			for i, f := range at.plan.fields {
				if v := at.v.FieldByIndex(f.index); !e.isZero(f.plan, v) {
					set[at.path+"."+f.name] = true
					todo = append(todo, part{at.fields[i], v})
				}
			}
		case reflect.Pointer:
			if p := (pointer{at.place, at.v.Pointer()}); !seen[p] {
				seen[p] = true
				todo = append(todo, part{at.elem, at.v.Elem()})
			}
		case reflect.Slice, reflect.Array:
			for i := range at.v.Len() {
				todo = append(todo, part{at.elem, at.v.Index(i)})
			}
		case reflect.Map:
			for key, elem := range at.v.Seq2() {
				todo = append(todo, part{at.key, addressable(key)}, part{at.elem, addressable(elem)})
			}
		}
	}
	return slices.Sorted(maps.Keys(set))
}

func addressable(v reflect.Value) reflect.Value {
	copied := reflect.New(v.Type()).Elem()
	copied.Set(v)
	return copied
}
