package value

import (
	"cmp"
	"encoding"
	"fmt"
	"math/big"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"time"
)

const (
	tagZero byte = iota
	tagTrue
	tagInt
	tagUint
	tagFloat
	tagBytes
	tagList
	tagMap
	tagStruct
	tagTime
	tagPointer
	tagLater
	tagShared
	tagRef
	tagShapes
	tagOpaque
	tagEncoded
)

const (
	laterDepth = 500    // the nesting from which pointers are encoded with tagLater
	maxDepth   = 50_000 // keeps the stack far below its limit
)

// A Plan says how the values of one type are encoded. It is safe for concurrent use.
type Plan struct {
	typ       reflect.Type
	kind      reflect.Kind // of typ, or kindTime or kindSelf
	key, elem *Plan
	fields    []field // sorted by name

	// These are set for kindSelf, and take a pointer.
	marshal   func(p any) ([]byte, error)
	unmarshal func(p any, b []byte) error

	shape        Shape // if the type is opaque
	encodedShape []byte

	version func() uint32 // set by NewArgPlan
}

const (
	kindTime = reflect.UnsafePointer + 1 + iota
	kindSelf // the type encodes itself
)

type field struct {
	name  string
	index []int
	plan  *Plan
}

type binaryValue interface {
	encoding.BinaryMarshaler
	encoding.BinaryUnmarshaler
}

type cborValue interface {
	MarshalCBOR() ([]byte, error)
	UnmarshalCBOR([]byte) error
}

var timeType = reflect.TypeFor[time.Time]()

// NewPlan returns the plan for t. It fails if a part of a value would be lost.
func NewPlan(t reflect.Type) (*Plan, error) { return planner{}.plan(t, t.String()) }

// NewArgPlan is like NewPlan, for an argument. Its messages carry the shapes of the values that
// encode themselves, because UnmarshalBinary may drop a field without an error. version returns the
// version of the program's type. DecodeArg accepts any shape from an earlier version, so a program
// can remove or rename a field on purpose and still replay its log.
func NewArgPlan(t reflect.Type, version func() uint32) (*Plan, error) {
	p, err := NewPlan(t)
	if err == nil {
		p.version = version
	}
	return p, err
}

// A planner holds the plans that it has begun, because types may be recursive.
type planner map[reflect.Type]*Plan

// plan returns the plan for t. path names the value in an error.
func (pl planner) plan(t reflect.Type, path string) (p *Plan, err error) {
	p = pl[t]
	if p != nil {
		return p, nil
	}
	p = shallowPlan(t)
	pl[t] = p
	switch p.kind {
	case kindSelf:
		if p.isOpaque() {
			p.shape = shapeOfType(t)
			p.encodedShape = p.shape.Append(nil)
		}
	case reflect.Interface, reflect.Func, reflect.Chan, reflect.Complex64, reflect.Complex128, reflect.Uintptr,
		reflect.UnsafePointer:
		err = fmt.Errorf("%s has the type %v, which cannot be encoded", path, t)
	case reflect.Map:
		if p.key, err = pl.plan(t.Key(), path+"[key]"); err != nil {
			return nil, err
		}
		if hasPointer(t.Key()) {
			return nil, fmt.Errorf("%s has pointers in its keys, which have no order; use IDs", path)
		}
		fallthrough
	case reflect.Pointer, reflect.Slice, reflect.Array:
		p.elem, err = pl.plan(t.Elem(), path)
	case reflect.Struct:
		err = pl.addFields(p, t, nil, path)
		slices.SortFunc(p.fields, func(a, b field) int { return cmp.Compare(a.name, b.name) })
	}
	return p, err
}

// shallowPlan returns the plan for t without those of its parts.
func shallowPlan(t reflect.Type) *Plan {
	p := &Plan{typ: t, kind: kindSelf}
	switch pointer := reflect.PointerTo(t); {
	case t.Kind() == reflect.Struct && t.ConvertibleTo(timeType):
		p.kind = kindTime
	case inheritsEncoding(t), t == reflect.TypeFor[url.URL](): // the text of a URL may parse as another, or not at all
		p.kind = reflect.Struct
	case t == reflect.TypeFor[url.Userinfo]():
		p.marshal = marshalUser
		p.unmarshal = unmarshalUser
	case t == reflect.TypeFor[big.Int]():
		p.marshal = func(p any) ([]byte, error) { return p.(*big.Int).GobEncode() }
		p.unmarshal = func(p any, b []byte) error { return p.(*big.Int).GobDecode(b) }
	case pointer.Implements(reflect.TypeFor[binaryValue]()):
		p.marshal = func(p any) ([]byte, error) { return p.(binaryValue).MarshalBinary() }
		p.unmarshal = func(p any, b []byte) error { return p.(binaryValue).UnmarshalBinary(b) }
	case pointer.Implements(reflect.TypeFor[cborValue]()):
		p.marshal = func(p any) ([]byte, error) { return p.(cborValue).MarshalCBOR() }
		p.unmarshal = func(p any, b []byte) error { return p.(cborValue).UnmarshalCBOR(b) }
	default:
		p.kind = t.Kind()
	}
	return p
}

func marshalUser(p any) ([]byte, error) { return []byte(p.(*url.Userinfo).String()), nil }

func unmarshalUser(p any, b []byte) error {
	u, err := url.Parse("//" + string(b) + "@host")
	if err == nil && u.User != nil {
		*p.(*url.Userinfo) = *u.User
	}
	return err
}

// inheritsEncoding reports whether t embeds a type such as time.Time, whose methods would encode
// only that field.
func inheritsEncoding(t reflect.Type) bool {
	if t.Kind() != reflect.Struct {
		return false
	}
	for f := range t.Fields() {
		if f.Type.Kind() != reflect.Pointer {
			f.Type = reflect.PointerTo(f.Type)
		}
		encodes := f.Type.Implements(reflect.TypeFor[binaryValue]()) || f.Type.Implements(reflect.TypeFor[cborValue]())
		if f.Anonymous && encodes && (f.IsExported() || t.NumField() > 1) {
			return true
		}
	}
	return false
}

func hasPointer(key reflect.Type) bool {
	switch shallowPlan(key).kind {
	case reflect.Pointer:
		return true
	case reflect.Array:
		return hasPointer(key.Elem())
	case reflect.Struct:
		for f := range key.Fields() {
			if name, _ := nameOf(f); name != "" && hasPointer(f.Type) {
				return true
			}
		}
	}
	return false
}

// nameOf returns the encoded name of a field, or "" if it is left out.
func nameOf(f reflect.StructField) (name string, tagged bool) {
	name, _, _ = strings.Cut(f.Tag.Get("cbor"), ",")
	if name == "-" || f.Name == "_" {
		return "", true
	}
	return cmp.Or(name, f.Name), name != ""
}

// addFields adds the fields of t to p. t is the type of p, or is embedded in it at index.
func (pl planner) addFields(p *Plan, t reflect.Type, index []int, path string) (err error) {
	for f := range t.Fields() {
		name, tagged := nameOf(f)
		added := field{name: name, index: slices.Concat(index, f.Index)}
		here := path + "." + f.Name
		switch {
		case name == "":
		case f.Anonymous && !tagged && shallowPlan(f.Type).kind == reflect.Struct:
			err = pl.addFields(p, f.Type, added.index, here)
		case !f.IsExported():
			err = fmt.Errorf("%s is not exported and would be lost; export it, or tag it `cbor:\"-\"`", here)
		case slices.ContainsFunc(p.fields, func(other field) bool { return other.name == name }):
			err = fmt.Errorf("%s and another field have the same name, so one would be lost; give it a cbor tag", here)
		default:
			added.plan, err = pl.plan(f.Type, here)
			p.fields = append(p.fields, added)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// isBytes reports whether p is for a slice or an array of plain bytes.
func (p *Plan) isBytes() bool {
	return (p.kind == reflect.Slice || p.kind == reflect.Array) && p.elem.kind == reflect.Uint8
}

// parts returns p, which may be nil, and all plans within it.
func (p *Plan) parts() (all []*Plan) {
	seen := map[*Plan]bool{nil: true}
	var visit func(p *Plan)
	visit = func(p *Plan) {
		if seen[p] {
			return
		}
		seen[p] = true
		all = append(all, p)
		visit(p.key)
		visit(p.elem)
		for _, f := range p.fields {
			visit(f.plan)
		}
	}
	visit(p)
	return all
}

// NumFields returns the number of fields in all structs within the type.
func (p *Plan) NumFields() (n int) {
	for _, part := range p.parts() {
		n += len(part.fields)
	}
	return n
}

// isOpaque reports whether the type encodes itself, and may have several encodings of one value.
func (p *Plan) isOpaque() bool {
	return p.kind == kindSelf && !slices.Contains([]string{"math/big", "math/rand/v2", "net/netip", "net/url"},
		p.typ.PkgPath())
}

// HasOpaque reports whether the application's code encodes a part of the type. p may be nil.
func (p *Plan) HasOpaque() bool { return slices.ContainsFunc(p.parts(), (*Plan).isOpaque) }

// AllOpaque reports whether the application's code encodes all data, of which a digest then has none.
func (p *Plan) AllOpaque() bool {
	return p.HasOpaque() && !slices.ContainsFunc(p.parts(), func(part *Plan) bool {
		return !part.isOpaque() && part.elem == nil && part.kind != reflect.Struct
	})
}

// A failure is the value of the panic with which an encoder or a decoder gives up.
type failure struct{ err error }

func fail(format string, args ...any) { panic(failure{fmt.Errorf(format, args...)}) }

func check(err error) {
	if err != nil {
		panic(failure{err})
	}
}

// catch, when deferred, turns a failure into an error.
func catch(err *error) {
	switch value := recover().(type) {
	case nil:
	case failure:
		*err = value.err
	default:
		panic(value)
	}
}
