package value

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
)

// maxPaths bounds the paths of a type, whose number can grow exponentially with that of its structs.
const maxPaths = 100_000

// Paths names the fields within a type by the way to them, such as .Items.ID. If a program has all
// paths that a message sets, it has all its fields, whatever its Go types are called.
//
// Where a type contains itself, the paths start over at the outer occurrence. That step has a path of
// its own, so that a recursive type differs from one that only begins like it.
type Paths struct {
	root *place
	all  map[string]bool
}

// A place is one occurrence of a type within another.
type place struct {
	plan      *Plan
	path      string
	key, elem *place
	fields    []*place // in the order of plan.fields
	outer     *place   // if not nil, the occurrence that this one repeats
}

// Paths returns the paths of the type. p may be nil.
func (p *Plan) Paths() (_ Paths, err error) {
	defer catch(&err)
	all, open := map[string]bool{}, map[*Plan]*place{}
	var visit func(p *Plan, path string) *place
	visit = func(p *Plan, path string) *place {
		if p == nil {
			return nil
		} else if len(all) > maxPaths {
			fail("the argument has more than %d nested fields; pass IDs in place of a graph of types", maxPaths)
		}
		at := &place{plan: p, path: path, outer: open[p]}
		if at.outer != nil {
			at.path = fmt.Sprintf("%s (which repeats %q)", path, at.outer.path)
			all[at.path] = true
			return at
		}
		open[p] = at
		defer delete(open, p)
		at.key, at.elem = visit(p.key, path+"[key]"), visit(p.elem, path)
		for _, f := range p.fields {
			all[path+"."+f.name] = true
			at.fields = append(at.fields, visit(f.plan, path+"."+f.name))
		}
		return at
	}
	return Paths{visit(p, ""), all}, nil
}

// All returns the paths, sorted.
func (ps Paths) All() []string { return slices.Sorted(maps.Keys(ps.all)) }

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
	var e encoder
	set, seen := map[string]bool{}, map[pointer]bool{}
	for todo := []part{{ps.root, reflect.ValueOf(ptr).Elem()}}; len(todo) > 0; {
		at := todo[len(todo)-1]
		if todo = todo[:len(todo)-1]; at.place == nil || at.plan.isBytes() || e.isZero(at.plan, at.v) {
			continue
		}
		if at.outer != nil {
			set[at.path], at.place = true, at.outer
		}
		switch at.plan.kind {
		case reflect.Struct:
			for i, f := range at.plan.fields {
				if v := at.v.FieldByIndex(f.index); !e.isZero(f.plan, v) {
					set[at.path+"."+f.name], todo = true, append(todo, part{at.fields[i], v})
				}
			}
		case reflect.Pointer:
			if p := (pointer{at.place, at.v.Pointer()}); !seen[p] {
				seen[p], todo = true, append(todo, part{at.elem, at.v.Elem()})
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
