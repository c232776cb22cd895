package value

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"io"
	"math"
	"math/big"
	"reflect"
	"slices"
	"time"

	"dfs/internal/leaf/codec"
)

// A mode says what a value is encoded or decoded for.
type mode byte

const (
	message mode = iota // an argument or a reply
	state
	digest  // a state that is only hashed
	reply   // a message whose unknown fields the decoder skips
	request // a message that is not from the log, so that its sender can still be refused
)

// flushSteps is the number of steps after which an encoder calls its writer.
const flushSteps = 4096

type encoder struct {
	mode  mode
	buf   []byte
	w     io.Writer // may be nil
	steps int
	depth int
	inKey bool

	ids   map[memory]uint64 // the indexes for tagRef
	later []pending
	spans []memory // of a state: all that its pointers and slices refer to

	isArg  bool
	opaque []*Plan // of an argument: the indexes for tagOpaque
}

// A memory is what a pointer, a slice or a map refers to.
type memory struct {
	start, size uintptr
	plan        *Plan
}

// A pending is the value of a pointer with tagLater.
type pending struct {
	plan  *Plan
	value reflect.Value
}

// AppendMessage appends the encoding of the argument or reply to which ptr points. Times keep their
// offset from UTC, but not the rules of their zone. Slices and maps that share memory become
// copies.
func (p *Plan) AppendMessage(buf []byte, ptr any) ([]byte, error) {
	e := encoder{buf: buf, isArg: p.version != nil}
	if err := e.root(p, reflect.ValueOf(ptr).Elem()); err != nil || e.opaque == nil {
		return e.buf, err
	}
	shapes := codec.AppendUvarints([]byte{tagShapes}, uint64(p.version()), uint64(len(e.opaque)))
	for _, part := range e.opaque {
		shapes = codec.AppendBytes(shapes, part.encodedShape)
	}
	return slices.Insert(e.buf, len(buf), shapes...), nil
}

// WriteState encodes the state v, which has p's type. It calls w at short intervals, if necessary
// without data, so that w can interrupt it. It fails if parts of v overlap without being the same.
func (p *Plan) WriteState(w io.Writer, v any) error {
	return (&encoder{mode: state, w: w}).root(p, reflect.ValueOf(v))
}

// WriteDigest is like WriteState, but leaves out the types that encode themselves, whose output may
// depend on the order of a map. The output cannot be decoded.
func (p *Plan) WriteDigest(w io.Writer, v any) error {
	return (&encoder{mode: digest, w: w}).root(p, reflect.ValueOf(v))
}

func (e *encoder) root(p *Plan, v reflect.Value) (err error) {
	defer catch(&err)
	e.value(p, v)
	for i := 0; i < len(e.later); i++ {
		e.value(e.later[i].plan, e.later[i].value)
	}
	if e.w != nil {
		e.checkSpans()
		e.flush()
	}
	return nil
}

func (e *encoder) step() {
	e.steps++
	if e.w != nil && (e.steps%flushSteps == 0 || len(e.buf) > 1<<20 && !e.inKey) {
		e.flush()
	}
}

func (e *encoder) flush() {
	var data []byte
	if !e.inKey {
		data = e.buf
		e.buf = e.buf[:0]
	}
	_, err := e.w.Write(data)
	check(err)
}

func (e *encoder) head(tag byte, n uint64) { e.buf = binary.AppendUvarint(append(e.buf, tag), n) }

func (e *encoder) value(p *Plan, v reflect.Value) {
	if e.isZero(p, v) {
		e.step()
		e.buf = append(e.buf, tagZero)
	} else {
		e.nonzero(p, v)
	}
}

// isZero differs from v.IsZero for -0, and for the fields that are left out.
func (e *encoder) isZero(p *Plan, v reflect.Value) bool {
	switch p.kind {
	case reflect.Float32, reflect.Float64:
		return math.Float64bits(v.Float()) == 0
	case reflect.Struct:
		return !slices.ContainsFunc(p.fields, func(f field) bool { return !e.isZero(f.plan, v.FieldByIndex(f.index)) })
	case reflect.Array:
		for i := range v.Len() {
			if !e.isZero(p.elem, v.Index(i)) {
				return false
			}
		}
		return true
	case kindSelf:
		if p.typ.PkgPath() == "math/big" {
			return v.Addr().Interface().(*big.Int).Sign() == 0
		} else if e.mode == digest && !e.inKey && p.isOpaque() {
			return true
		}
	}
	return v.IsZero()
}

func (e *encoder) nonzero(p *Plan, v reflect.Value) {
	e.depth++
	if e.depth > maxDepth {
		fail("a value of type %v contains itself, or is nested more than %d deep", p.typ, maxDepth)
	}
	e.step()
	switch {
	case p.kind == kindTime:
		e.time(*v.Addr().Convert(reflect.TypeFor[*time.Time]()).Interface().(*time.Time))
	case p.kind == kindSelf:
		e.marshaled(p, v)
	case p.kind == reflect.Bool:
		e.buf = append(e.buf, tagTrue)
	case v.CanInt():
		e.buf = binary.AppendVarint(append(e.buf, tagInt), v.Int())
	case v.CanUint():
		e.head(tagUint, v.Uint())
	case v.CanFloat():
		e.buf = binary.LittleEndian.AppendUint64(append(e.buf, tagFloat), math.Float64bits(v.Float()))
	case p.kind == reflect.String:
		e.buf = codec.AppendBytes(append(e.buf, tagBytes), v.String())
	case p.kind == reflect.Struct:
		e.structure(p, v)
	case p.kind == reflect.Pointer:
		e.pointer(p, v)
	case p.kind == reflect.Map:
		e.mapping(p, v)
	default:
		e.list(p, v)
	}
	e.depth--
}

func (e *encoder) marshaled(p *Plan, v reflect.Value) {
	b, err := p.marshal(v.Addr().Interface())
	check(err)
	if e.isArg && p.shape != nil {
		if !slices.Contains(e.opaque, p) {
			e.opaque = append(e.opaque, p)
		}
		e.head(tagOpaque, uint64(slices.Index(e.opaque, p)))
	} else {
		e.buf = append(e.buf, tagEncoded)
	}
	e.buf = codec.AppendBytes(e.buf, b)
}

func (e *encoder) structure(p *Plan, v reflect.Value) {
	e.buf = append(e.buf, tagStruct)
	for _, f := range p.fields {
		if part := v.FieldByIndex(f.index); !e.isZero(f.plan, part) {
			e.buf = codec.AppendBytes(e.buf, f.name)
			e.nonzero(f.plan, part)
		}
	}
	e.buf = append(e.buf, 0)
}

// refer encodes a reference and returns true if m has occurred before. Otherwise it appends tag.
func (e *encoder) refer(m memory, tag byte) bool {
	if id, ok := e.ids[m]; ok {
		e.head(tagRef, id)
		return true
	}
	if e.ids == nil {
		e.ids = map[memory]uint64{}
	}
	e.ids[m] = uint64(len(e.ids))
	e.buf = append(e.buf, tag)
	return false
}

func (e *encoder) pointer(p *Plan, v reflect.Value) {
	m := memory{v.Pointer(), p.elem.typ.Size(), p.elem}
	tag := tagPointer
	if m.size == 0 {
		m.start = 0 // such addresses are arbitrary
	}
	if e.depth > laterDepth {
		tag = tagLater
	}
	if e.refer(m, tag) {
		return
	}
	e.addSpan(m)
	if tag == tagLater {
		e.later = append(e.later, pending{p.elem, v.Elem()})
	} else {
		e.value(p.elem, v.Elem())
	}
}

func (e *encoder) list(p *Plan, v reflect.Value) {
	if p.kind == reflect.Slice {
		m := memory{v.Pointer(), uintptr(v.Len()) * p.elem.typ.Size(), p}
		if e.mode == state && m.size > 0 && e.refer(m, tagShared) {
			return
		}
		e.addSpan(m)
	}
	if p.isBytes() {
		e.head(tagBytes, uint64(v.Len()))
		for part := range slices.Chunk(v.Bytes(), 1<<20) {
			e.buf = append(e.buf, part...)
			e.step()
		}
		return
	}
	e.head(tagList, uint64(v.Len()))
	for i := range v.Len() {
		e.value(p.elem, v.Index(i))
	}
}

func (e *encoder) mapping(p *Plan, v reflect.Value) {
	m := memory{v.Pointer(), 1, p} // as a span, it overlaps with the same map under another type
	if e.mode != message && e.refer(m, tagShared) {
		return
	}
	e.addSpan(m)
	type entry struct{ from, to, index int } // its key is keys[from:to]
	entries := make([]entry, 0, v.Len())
	key := reflect.New(p.key.typ).Elem()
	values := reflect.MakeSlice(reflect.SliceOf(p.elem.typ), v.Len(), v.Len())
	out := e.buf
	e.buf = nil
	e.inKey = true
	for it := v.MapRange(); it.Next(); {
		from := len(e.buf)
		key.SetIterKey(it)
		values.Index(len(entries)).SetIterValue(it)
		e.value(p.key, key)
		entries = append(entries, entry{from, len(e.buf), len(entries)})
	}
	keys := e.buf
	e.buf = out
	e.inKey = false
	slices.SortFunc(entries, func(a, b entry) int {
		e.step()
		return bytes.Compare(keys[a.from:a.to], keys[b.from:b.to])
	})
	e.head(tagMap, uint64(len(entries)))
	for _, entry := range entries {
		e.buf = append(e.buf, keys[entry.from:entry.to]...)
		e.value(p.elem, values.Index(entry.index))
	}
}

func (e *encoder) addSpan(m memory) {
	if e.mode != message && m.size > 0 {
		e.spans = append(e.spans, m)
	}
}

// checkSpans refuses a state in which a pointer or a slice refers to a part of another value.
// Decoding would make that a copy, so a later update would change only one of the two.
func (e *encoder) checkSpans() {
	slices.SortFunc(e.spans, func(a, b memory) int {
		e.step()
		return cmp.Compare(a.start, b.start)
	})
	for i := 1; i < len(e.spans); i++ {
		if a, b := e.spans[i-1], e.spans[i]; a != b && a.start+a.size > b.start {
			fail("a %v and a %v overlap in memory, which a snapshot cannot preserve; "+
				"store an index or a copy in place of one pointer, slice or map", a.plan.typ, b.plan.typ)
		}
	}
}
