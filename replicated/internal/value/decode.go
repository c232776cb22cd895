package value

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math"
	"reflect"
	"sort"

	"dfs/internal/leaf/codec"
)

// ErrUnknownField says that the data sets a field which the type lacks.
var ErrUnknownField = errors.New("this program lacks the field")

// ErrTooLarge says that a message would take more than maxDecoded bytes of memory.
var ErrTooLarge = errors.New("the decoded argument would take more than 64 MiB")

const maxDecoded = 64 << 20

type decoder struct {
	codec.Decoder
	mode     mode
	depth    int
	elements int             // how many more the input can hold, since each takes a byte
	memory   uint64          // how many more bytes the value may take
	refs     []reflect.Value // by the index of tagRef; not valid if it was skipped
	later    []pending       // without a plan if it is to be skipped

	shapes   [][]byte // by the index of tagOpaque
	anyShape bool     // the decoder may drop what a shape has in addition
	fitting  map[fit]bool
}

// A fit is a type together with the index of another shape, of which it lacks nothing.
type fit struct {
	plan  *Plan
	shape uint64
}

// DecodeArg decodes a message into the zero value to which ptr points. It copies what it keeps, and
// fails with ErrUnknownField rather than drop a field.
func (p *Plan) DecodeArg(b []byte, ptr any) error { return p.decode(b, ptr, message, math.MaxUint64) }

// DecodeUntrusted is like DecodeArg, but fails with ErrTooLarge rather than exhaust the memory: one
// byte encodes a zero of any size. The outcome depends on the sizes of the types in this program, so it
// must not decide the effect of an update. It also refuses the unknown shapes of earlier versions.
func (p *Plan) DecodeUntrusted(b []byte, ptr any) error { return p.decode(b, ptr, request, maxDecoded) }

// DecodeReply is like DecodeArg, but skips unknown fields, so that old callers can use new hosts.
func (p *Plan) DecodeReply(b []byte, ptr any) error { return p.decode(b, ptr, reply, math.MaxUint64) }

// DecodeState is like DecodeArg, for the output of WriteState.
func (p *Plan) DecodeState(b []byte, ptr any) error { return p.decode(b, ptr, state, math.MaxUint64) }

func (p *Plan) decode(b []byte, ptr any, m mode, memory uint64) (err error) {
	defer catch(&err)
	d := decoder{Decoder: codec.NewDecoder(b), mode: m, elements: len(b), memory: memory}
	tag := d.Byte()
	if tag == tagShapes && p.version != nil {
		d.anyShape = d.Uint32() < p.version() && m != request || m == reply
		d.shapes = codec.List(d.Count(d.Len()), func() []byte { return d.Bytes(d.Len()) })
		tag = d.Byte()
	}
	d.value(p, reflect.ValueOf(ptr).Elem(), tag)
	for i := 0; i < len(d.later); i++ {
		if next := d.later[i]; next.plan == nil {
			d.skip()
		} else {
			d.value(next.plan, next.value, d.Byte())
		}
	}
	if !d.Done() {
		fail("malformed value of type %v", p.typ)
	}
	return nil
}

func (d *decoder) descend() {
	d.depth++
	if d.depth > 2*maxDepth {
		fail("the value is nested too deeply")
	}
}

// reserve accounts for n values of p's type before they are allocated.
func (d *decoder) reserve(p *Plan, n int) {
	size := uint64(n) * uint64(p.typ.Size())
	if size > d.memory {
		check(ErrTooLarge)
	}
	d.memory -= size
}

func mismatch(p *Plan) { fail("the encoded value does not fit the type %v", p.typ) }

// value decodes what follows tag into v, which is zero.
func (d *decoder) value(p *Plan, v reflect.Value, tag byte) {
	d.descend()
	switch {
	case tag == tagZero:
	case tag == tagRef:
		id := d.Uvarint()
		if id >= uint64(len(d.refs)) || !d.refs[id].IsValid() || !d.refs[id].Type().AssignableTo(p.typ) {
			mismatch(p)
		}
		v.Set(d.refs[id])
	case p.kind == reflect.Pointer:
		d.pointer(p, v, tag)
	case tag == tagPointer: // the writer's type has a pointer here
		d.refs = append(d.refs, reflect.Value{})
		d.value(p, v, d.Byte())
	case p.kind == reflect.Slice || p.kind == reflect.Array || p.kind == reflect.Map:
		d.collection(p, v, tag)
	case p.kind == reflect.Struct && tag == tagStruct:
		d.structure(p, v)
	case p.kind == kindTime && tag == tagTime:
		v.Set(reflect.ValueOf(d.time()).Convert(p.typ))
	case p.shape != nil && tag == tagOpaque:
		d.checkShape(p, d.Uvarint())
		fallthrough
	case p.kind == kindSelf && tag == tagEncoded:
		check(p.unmarshal(v.Addr().Interface(), bytes.Clone(d.Bytes(d.Len()))))
	case p.kind == reflect.String && tag == tagBytes:
		v.SetString(d.String(d.Len()))
	case p.kind == reflect.Bool && tag == tagTrue:
		v.SetBool(true)
	case p.kind == kindSelf || !d.number(v, tag):
		mismatch(p)
	}
	d.depth--
}

// checkShape fails if the writer's type, whose shape has the given index, has a field that p lacks.
func (d *decoder) checkShape(p *Plan, index uint64) {
	if index >= uint64(len(d.shapes)) {
		mismatch(p)
	}
	if d.anyShape || bytes.Equal(d.shapes[index], p.encodedShape) || d.fitting[fit{p, index}] {
		return
	}
	encoded := codec.NewDecoder(d.shapes[index])
	written := ReadShape(&encoded)
	if !encoded.Done() {
		mismatch(p)
	}
	if path, found := p.shape.Lacks(written); found {
		fail("%w %s in %v (raise the version of the type if it was removed or renamed on purpose)",
			ErrUnknownField, path, p.typ)
	}
	if d.fitting == nil {
		d.fitting = map[fit]bool{}
	}
	d.fitting[fit{p, index}] = true
}

// number decodes a number, and reports whether v holds it exactly.
func (d *decoder) number(v reflect.Value, tag byte) bool {
	switch {
	case tag == tagInt && v.CanInt():
		n := d.Varint()
		v.SetInt(n)
		return v.Int() == n
	case tag == tagInt && v.CanUint():
		n := d.Varint()
		v.SetUint(uint64(n))
		return n >= 0 && v.Uint() == uint64(n)
	case tag == tagUint && v.CanUint():
		n := d.Uvarint()
		v.SetUint(n)
		return v.Uint() == n
	case tag == tagUint && v.CanInt():
		n := int64(d.Uvarint())
		v.SetInt(n)
		return n >= 0 && v.Int() == n
	case tag == tagFloat && v.CanFloat() && d.Len() >= 8:
		f := math.Float64frombits(binary.LittleEndian.Uint64(d.Take(8)))
		v.SetFloat(f)
		return v.Float() == f || math.IsNaN(f)
	}
	return false
}

func (d *decoder) pointer(p *Plan, v reflect.Value, tag byte) {
	d.reserve(p.elem, 1)
	target := reflect.New(p.elem.typ)
	v.Set(target)
	switch tag {
	case tagLater:
		d.refs = append(d.refs, target)
		d.later = append(d.later, pending{p.elem, target.Elem()})
	case tagPointer:
		d.refs = append(d.refs, target)
		d.value(p.elem, target.Elem(), d.Byte())
	default: // the writer's type has no pointer here
		d.value(p.elem, target.Elem(), tag)
	}
}

func (d *decoder) collection(p *Plan, v reflect.Value, tag byte) {
	shared := tag == tagShared && d.mode == state
	if shared {
		tag = d.Byte()
	}
	n := d.Count(min(d.Len(), d.elements))
	made := v
	d.elements -= n
	switch listed := tag == tagList || tag == tagBytes && p.isBytes(); {
	case p.kind == reflect.Map && tag == tagMap:
		d.reserve(p.key, n+1)
		d.reserve(p.elem, n+1)
		made = reflect.MakeMapWithSize(p.typ, n)
	case p.kind == reflect.Slice && listed:
		d.reserve(p.elem, n)
		made = reflect.MakeSlice(p.typ, n, n)
	case p.kind != reflect.Array || !listed || n > v.Len():
		mismatch(p)
	}
	v.Set(made)
	if shared {
		d.refs = append(d.refs, made)
	}
	switch tag {
	case tagBytes:
		copy(v.Bytes(), d.Take(n))
	case tagList:
		for i := range n {
			d.value(p.elem, v.Index(i), d.Byte())
		}
	case tagMap:
		key := reflect.New(p.key.typ).Elem()
		elem := reflect.New(p.elem.typ).Elem()
		for range n {
			d.value(p.key, key, d.Byte())
			d.value(p.elem, elem, d.Byte())
			v.SetMapIndex(key, elem)
			key.SetZero()
			elem.SetZero()
		}
	}
}

func (d *decoder) structure(p *Plan, v reflect.Value) {
	for name := d.Bytes(d.Len()); len(name) > 0; name = d.Bytes(d.Len()) {
		i := sort.Search(len(p.fields), func(i int) bool { return p.fields[i].name >= string(name) })
		switch {
		case i < len(p.fields) && p.fields[i].name == string(name):
			d.value(p.fields[i].plan, v.FieldByIndex(p.fields[i].index), d.Byte())
		case d.mode == reply:
			d.skip()
		default:
			fail("%w %s in %v", ErrUnknownField, name, p.typ)
		}
	}
}

// skip passes over a value of a message.
func (d *decoder) skip() {
	d.descend()
	switch tag := d.Byte(); tag {
	case tagZero, tagTrue:
	case tagInt, tagUint, tagRef:
		d.Uvarint()
	case tagFloat:
		d.Take(8)
	case tagOpaque:
		d.Uvarint()
		fallthrough
	case tagBytes, tagEncoded:
		d.Bytes(d.Len())
	case tagList, tagMap:
		for range d.Count(d.Len()) {
			d.skip()
			if tag == tagMap {
				d.skip()
			}
		}
	case tagStruct:
		for len(d.Bytes(d.Len())) > 0 {
			d.skip()
		}
	case tagTime:
		d.time()
	case tagPointer:
		d.refs = append(d.refs, reflect.Value{})
		d.skip()
	case tagLater:
		d.refs = append(d.refs, reflect.Value{})
		d.later = append(d.later, pending{})
	default:
		d.Require(false)
	}
	d.depth--
}
