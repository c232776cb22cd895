package value

import (
	"encoding/binary"
	"runtime"
	"sync"
	"time"
	"weak"

	"dfs/internal/leaf/codec"
)

// The kinds of zones. A message has only the first two, whose meaning is the same on all machines.
const (
	zoneUTC   byte = iota
	zoneFixed      // an abbreviation and an offset
	zoneLocal      // time.Local, which time.Unix returns
	zoneNamed      // from time.LoadLocation
)

type zone struct {
	kind   byte
	name   string
	offset int
}

// locations maps a zone to a weak pointer to its time.Location. Times are equal under == only if they
// share that. Callers choose the zones, so an entry lasts only while some time uses it.
var locations sync.Map

func (z zone) location() *time.Location {
	switch z.kind {
	case zoneUTC:
		return time.UTC
	case zoneLocal:
		return time.Local
	}
	if entry, ok := locations.Load(z); ok {
		if l := entry.(weak.Pointer[time.Location]).Value(); l != nil {
			return l
		}
		locations.CompareAndDelete(z, entry)
	}
	l := time.FixedZone(z.name, z.offset)
	if z.kind == zoneNamed {
		var err error
		if l, err = time.LoadLocation(z.name); err != nil {
			fail("the state has a time in the zone %q, which this machine lacks (%v); import time/tzdata", z.name, err)
		}
	}
	entry := weak.Make(l)
	if _, taken := locations.LoadOrStore(z, entry); taken {
		return z.location()
	}
	runtime.AddCleanup(l, func(z zone) { locations.CompareAndDelete(z, entry) }, z)
	return l
}

func zoneOf(t time.Time, state bool) zone {
	name, offset := t.Zone()
	switch l := t.Location(); {
	case l == time.UTC || !state && name == "UTC" && offset == 0:
		return zone{}
	case state && l == time.Local:
		return zone{kind: zoneLocal}
	case state:
		if start, end := t.ZoneBounds(); !start.IsZero() || !end.IsZero() || l.String() != name {
			return zone{kind: zoneNamed, name: l.String()}
		}
	}
	return zone{zoneFixed, name, offset}
}

func (e *encoder) time(t time.Time) {
	z := zoneOf(t, e.mode != message)
	// location also fails for a zone that could not be loaded again.
	if e.mode != message && z.location() != t.Location() && e.inKey {
		fail("the time %v is the key of a map, where no lookup would find it after a snapshot; use its UTC method", t)
	}
	e.buf = binary.AppendUvarint(binary.AppendVarint(append(e.buf, tagTime), t.Unix()), uint64(t.Nanosecond()))
	e.buf = binary.AppendVarint(codec.AppendBytes(append(e.buf, z.kind), z.name), int64(z.offset))
}

func (d *decoder) time() time.Time {
	seconds := d.Varint()
	nanoseconds := d.Uvarint()
	z := zone{d.Byte(), d.String(d.Len()), int(d.Varint())}
	if nanoseconds >= 1e9 || z.kind > zoneNamed || d.mode != state && z.kind > zoneFixed {
		fail("malformed time")
	}
	return time.Unix(seconds, int64(nanoseconds)).In(z.location())
}
