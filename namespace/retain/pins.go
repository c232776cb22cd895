package retain

import (
	"cmp"
	"encoding/binary"
	"slices"
	"sort"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace/internal/opcode"
	"dfs/namespace/internal/table"
)

// SetPins changes the pins of one node or client, and renews the term that all of its pins share
// (PinTerm). Every replica keeps what a pin covers, even once the pin's timestamp is no longer
// retained. Result: none.
//
// Each of Pins replaces the stored pin with the same timestamp. A pin that covers nothing removes
// the stored pin. A pin beyond MaxPins is ignored. If several pins have the same timestamp, only
// the last counts.
//
// Once a timestamp has expired, its pin can only shrink. Garbage collection may already have
// deleted the rows of any other inode, and a pin on that inode would let the mount read holes in
// place of the data.
type SetPins struct {
	Node ids.NodeID
	Pins retention.Pins
	// Only removes the node's pins that Pins does not list. A new mount sets Only. All pins of a
	// node share one term, so the new mount would otherwise keep renewing the pins that its
	// predecessor left behind.
	Only bool
}

// The limits of pins.
const (
	// PinTerm is how long pins last after the latest SetPins. The next Thin then removes the pins,
	// so a mount that has died does not keep history for ever.
	PinTerm = 5 * time.Minute
	// MaxPins is the most pins that one node or client has, and that one operation changes.
	MaxPins = 1024
	// MaxPinned is the most inodes that one operation lists, in all of its pins.
	MaxPinned = 1 << 15
)

// packedPins is the form in which SetPins is encoded.
type packedPins struct {
	Node ids.NodeID  `cbor:"1,keyasint,omitempty"`
	Pins []packedPin `cbor:"2,keyasint,omitempty"`
	Only bool        `cbor:"3,keyasint,omitempty"`
}

type packedPin struct {
	At  hlc.Timestamp `cbor:"1,keyasint,omitempty"`
	All bool          `cbor:"2,keyasint,omitempty"`
	// Inos has the differences between consecutive inode numbers, as varints. A mount repeats long
	// lists of inodes, whose differences mostly take one byte each.
	Inos []byte `cbor:"3,keyasint,omitempty"`
}

// Encode implements Op.
func (o SetPins) Encode() []byte {
	packed := packedPins{Node: o.Node, Only: o.Only}
	for _, p := range o.Pins {
		var inos []byte
		last := ids.Ino(0)
		for _, ino := range p.Inos {
			inos = binary.AppendUvarint(inos, uint64(ino-last))
			last = ino
		}
		packed.Pins = append(packed.Pins, packedPin{At: p.At, All: p.All, Inos: inos})
	}
	return opcode.Encode(opcode.SetPins, packed)
}

func decodeSetPins(encoded []byte) (Op, error) {
	packed, err := opcode.Decode(encoded, func(o packedPins) bool { return len(o.Pins) <= MaxPins })
	if err != nil {
		return nil, err
	}
	o := SetPins{Node: packed.Node, Only: packed.Only}
	left := MaxPinned
	for _, p := range packed.Pins {
		pin, ok := p.unpack(left)
		if !ok {
			return nil, opcode.ErrMalformed
		}
		o.Pins = append(o.Pins, pin)
		left -= len(pin.Inos)
	}
	return o, nil
}

// unpack returns the pin, and reports whether the pin is valid and lists at most limit inodes.
func (p packedPin) unpack(limit int) (retention.Pin, bool) {
	pin := retention.Pin{At: p.At, All: p.All}
	if len(p.Inos) == 0 {
		return pin, p.At > 0
	}
	d := codec.NewDecoder(p.Inos)
	last := ids.Ino(0)
	for d.Len() > 0 && len(pin.Inos) < limit {
		next := last + ids.Ino(d.Uvarint())
		d.Require(next > last)
		pin.Inos = append(pin.Inos, next)
		last = next
	}
	return pin, d.Done() && p.At > 0 && !p.All
}

func (o SetPins) apply(tx Tx) (errs.Kind, []byte) {
	_, retained := Retained(tx.Before())
	count := PinCount(tx.Before(), o.Node)
	last := map[hlc.Timestamp]int{}
	for i, p := range o.Pins {
		last[p.At] = i
	}
	if o.Only && count > 0 {
		for _, key := range o.unlisted(tx.Before(), last) {
			tx.Delete(key)
			count--
		}
	}
	for i, p := range o.Pins {
		if i != last[p.At] { // tx.Before() does not show this operation's writes, so count would be wrong
			continue
		}
		key := pinKey(o.Node, p.At)
		old, exists := tx.Before().Get(key)
		if !retained.Has(p.At) && SnapshotAt(tx.Before(), p.At) == 0 {
			p = shrinkPin(p, old)
		}
		switch empty := !p.All && len(p.Inos) == 0; {
		case empty && exists:
			tx.Delete(key)
			count--
		case empty:
		case exists:
			tx.Put(key, encodePin(p))
		case count < MaxPins:
			tx.Put(key, encodePin(p))
			count++
		}
	}
	if key := pinTermKey(o.Node); count > 0 {
		tx.Put(key, codec.AppendUvarints(nil, uint64(tx.Now()), count))
	} else if _, exists := tx.Before().Get(key); exists {
		tx.Delete(key)
	}
	return errs.OK, nil
}

// unlisted returns the keys of the node's pins on timestamps that are not in listed.
func (o SetPins) unlisted(r index.Reader, listed map[hlc.Timestamp]int) (keys [][]byte) {
	_, end := table.Range(table.Pin)
	r.Scan(pinKey(o.Node, 0), end, func(key, _ []byte) bool {
		if node, _ := PinHolder(key); node != o.Node {
			return false
		}
		if _, ok := listed[pinTime(key)]; !ok {
			keys = append(keys, slices.Clone(key))
		}
		return true
	})
	return keys
}

// shrinkPin returns the part of p that the stored pin covers.
func shrinkPin(p retention.Pin, stored []byte) retention.Pin {
	if p.All {
		return decodePin(p.At, stored)
	}
	p.Inos = slices.DeleteFunc(p.Inos, func(ino ids.Ino) bool { return !pinCovers(stored, ino) })
	return p
}

// expirePins removes the pins whose term has ended at now.
func expirePins(tx Tx, now hlc.Timestamp) {
	var keys [][]byte
	expired := false
	from, to := table.Range(table.Pin)
	tx.Before().Scan(from, to, func(key, value []byte) bool {
		if len(key) == pinTermKeyLen { // a node's term sorts directly before its pins
			renewed, _ := binary.Uvarint(value)
			expired = time.Duration(now-hlc.Timestamp(renewed)) > PinTerm
		}
		if expired {
			keys = append(keys, slices.Clone(key))
		}
		return true
	})
	for _, key := range keys {
		tx.Delete(key)
	}
}

// Pinned reports whether a pin of a node or client covers an inode at a timestamp. Records that belong
// to no inode have ino 0.
func Pinned(r index.Reader, node ids.NodeID, at hlc.Timestamp, ino ids.Ino) bool {
	stored, _ := r.Get(pinKey(node, at))
	return pinCovers(stored, ino)
}

// PinLists is like Pinned, but does not count a pin on all inodes. A gateway checks the listed
// inodes when a confined client sets a pin, and later takes the list as proof that the client may
// read them. A pin on all inodes proves nothing of the kind.
func PinLists(r index.Reader, node ids.NodeID, at hlc.Timestamp, ino ids.Ino) bool {
	stored, _ := r.Get(pinKey(node, at))
	return pinCovers(stored, ino) && !pinCovers(stored, 0)
}

// ExpiredPins returns the pins of all nodes and clients on the timestamps that have expired. It
// omits pins on the timestamp of an existing snapshot. Otherwise a mount that reads the snapshot of
// one directory could keep the history of all other directories at that timestamp.
func ExpiredPins(r index.Reader) (pins retention.Pins) {
	expiredPinRows(r, func(key, value []byte) { pins = append(pins, decodePin(pinTime(key), value)) })
	slices.SortStableFunc(pins, func(a, b retention.Pin) int { return cmp.Compare(a.At, b.At) })
	return pins
}

func expiredPinRows(r index.Reader, fn func(key, value []byte)) {
	_, retained := Retained(r)
	from, to := table.Range(table.Pin)
	r.Scan(from, to, func(key, value []byte) bool {
		if len(key) > pinTermKeyLen && !retained.Has(pinTime(key)) && SnapshotAt(r, pinTime(key)) == 0 {
			fn(key, value)
		}
		return true
	})
}

// PinnedTimes returns the timestamps on which any node or client has a pin.
func PinnedTimes(r index.Reader) map[hlc.Timestamp]bool {
	times := map[hlc.Timestamp]bool{}
	from, to := table.Range(table.Pin)
	r.Scan(from, to, func(key, _ []byte) bool {
		if len(key) > pinTermKeyLen {
			times[pinTime(key)] = true
		}
		return true
	})
	return times
}

// PinHolder returns the node or client whose pins or term a key stores. ok is false for other keys.
func PinHolder(key []byte) (node ids.NodeID, ok bool) {
	if len(key) < pinTermKeyLen || key[0] != table.Pin {
		return 0, false
	}
	return ids.NodeID(binary.BigEndian.Uint32(key[1:])), true
}

const pinTermKeyLen = 5

func pinTermKey(node ids.NodeID) []byte {
	return binary.BigEndian.AppendUint32([]byte{table.Pin}, uint32(node))
}

func pinKey(node ids.NodeID, at hlc.Timestamp) []byte {
	return binary.BigEndian.AppendUint64(pinTermKey(node), uint64(at))
}

func pinTime(key []byte) hlc.Timestamp {
	return hlc.Timestamp(binary.BigEndian.Uint64(key[pinTermKeyLen:]))
}

// PinCount returns the number of pins that a node or client has.
func PinCount(r index.Reader, node ids.NodeID) uint64 {
	value, _ := r.Get(pinTermKey(node))
	d := codec.NewDecoder(value)
	d.Uvarint() // when the term was renewed
	return d.Uvarint()
}

// encodePin returns the record of a pin. The inode numbers have a fixed size, so that pinCovers can
// search them without decoding. pinCovers runs after every read at an expired timestamp.
func encodePin(p retention.Pin) []byte {
	b := codec.AppendBool(make([]byte, 0, 1+8*len(p.Inos)), p.All)
	for _, ino := range p.Inos {
		b = binary.BigEndian.AppendUint64(b, uint64(ino))
	}
	return b
}

func pinnedIno(stored []byte, i int) ids.Ino { return ids.Ino(binary.BigEndian.Uint64(stored[1+8*i:])) }

func decodePin(at hlc.Timestamp, stored []byte) retention.Pin {
	p := retention.Pin{At: at, All: len(stored) > 0 && stored[0] != 0}
	for i := range len(stored) / 8 {
		p.Inos = append(p.Inos, pinnedIno(stored, i))
	}
	return p
}

func pinCovers(stored []byte, ino ids.Ino) bool {
	_, found := sort.Find(len(stored)/8, func(i int) int { return cmp.Compare(ino, pinnedIno(stored, i)) })
	return found || len(stored) > 0 && stored[0] != 0
}
