package fusefs

import (
	"math"
	"unique"

	"dfs/errs"
	"dfs/fields"
	"dfs/hlc"
	"dfs/ids"
	"dfs/mountpoint"
	"dfs/retention"
)

// carried is what one Server of a mount knows and the next one must: what the kernel has in hand by number, and what it was
// promised. Everything else the next one asks the Store.
type carried struct {
	mount    mountpoint.Mount
	greeting greeting
	requests [][]byte // that are not answered yet

	nextNode nodeID
	nodes    []carriedNode // of an inode with several the newest comes last
	released []ids.Ino

	nextHandle uint64
	handles    []carriedHandle
	lockers    []carriedLocker
	tickets    uint64

	meanings []carriedMeaning
	pins     retention.Pins
	stale    []ids.Ino // files of which the kernel may have old pages
	changed  []ids.Ino // what it is still to be told of, see notifier
	names    []carriedName
}

type carriedNode struct {
	nodeKey
	id        nodeID
	lookups   uint64
	spot      spot
	newest    bool // nodeTable.live has it
	quota     uint64
	size      int64 // asking.size
	wasLocked bool  // lockers.used
	losses    losses
}

type carriedHandle struct {
	number                   uint64
	node                     nodeID
	flags                    uint32
	direct, appendOnly, maps bool
	failed                   errs.Kind
	synced                   uint64
	run                      runState
	locked                   []uint64
	dir                      *carriedStream
}

type carriedStream struct {
	dots  [2]uint64
	at    hlc.Timestamp
	next  uint64
	last  string
	marks []string
}

// carriedLocker is an owner who may have locks of a file, and through which handle he has asked for the last.
type carriedLocker struct {
	node          nodeID
	owner, handle uint64
}

type carriedMeaning struct {
	momentKey
	meaning
}

type carriedName struct {
	entry
	moved bool
}

// HandoverFormat is the version of what one Server leaves to the next. It goes up with any change of that, of Server.options, and of what the kernel
// may do without asking; a Server takes over from others of the same version.
const HandoverFormat = 2

// maxCarried bounds lists and names. There is no limit to what the kernel may know or ask for, but their length is checked against that of the whole.
const maxCarried = math.MaxInt32

func appendAll[T any](b []byte, list []T, one func(b []byte, v T) []byte) []byte {
	b = fields.AppendUvarints(b, uint64(len(list)))
	for _, v := range list {
		b = one(b, v)
	}
	return b
}

func (c *carried) encode() []byte {
	b := fields.AppendUvarints(make([]byte, 0, 4096+64*len(c.nodes)), HandoverFormat)
	for _, text := range []string{c.mount.Path, c.mount.Type, c.mount.Source, c.mount.ID} {
		b = fields.AppendBytes(b, text)
	}
	b = fields.AppendBytes(fields.AppendBytes(b, c.greeting.request), c.greeting.reply)
	b = appendAll(b, c.requests, fields.AppendBytes[[]byte])
	b = fields.AppendUvarints(b, uint64(c.nextNode))
	b = appendAll(b, c.nodes, func(b []byte, n carriedNode) []byte {
		b = fields.AppendUvarints(b, uint64(n.sort), uint64(n.ino), uint64(n.at), uint64(n.parent))
		b = fields.AppendBytes(b, n.name)
		if n.sort == sortPast {
			t := n.tree.Value()
			b = fields.AppendUvarints(b, uint64(t.door), uint64(t.top))
			b = fields.AppendBytes(fields.AppendBytes(b, t.route), t.snapshot)
		}
		b = fields.AppendUvarints(b, uint64(n.id), n.lookups, n.spot.parent)
		b = fields.AppendBytes(b, n.spot.name)
		b = fields.AppendUvarints(b, n.quota, uint64(n.size), n.losses.failures, uint64(n.losses.failed), n.losses.told)
		return fields.AppendBool(fields.AppendBool(b, n.newest), n.wasLocked)
	})
	b = fields.AppendList(b, c.released)
	b = fields.AppendUvarints(b, c.nextHandle)
	b = appendAll(b, c.handles, appendHandle)
	b = appendAll(b, c.lockers, func(b []byte, l carriedLocker) []byte {
		return fields.AppendUvarints(b, uint64(l.node), l.owner, l.handle)
	})
	b = fields.AppendUvarints(b, c.tickets)
	b = appendAll(b, c.meanings, func(b []byte, m carriedMeaning) []byte {
		b = fields.AppendBytes(fields.AppendUvarints(b, uint64(m.process), uint64(m.dir)), m.name)
		return fields.AppendUvarints(b, uint64(m.asked), uint64(m.at), uint64(m.since), uint64(m.until))
	})
	b = appendAll(b, c.pins, func(b []byte, p retention.Pin) []byte {
		return fields.AppendList(fields.AppendBool(fields.AppendUvarints(b, uint64(p.At)), p.All), p.Inos)
	})
	b = fields.AppendList(fields.AppendList(b, c.stale), c.changed)
	return appendAll(b, c.names, func(b []byte, n carriedName) []byte {
		return fields.AppendBool(fields.AppendBytes(fields.AppendUvarints(b, uint64(n.parent)), n.name), n.moved)
	})
}

func appendHandle(b []byte, h carriedHandle) []byte {
	b = fields.AppendUvarints(b, h.number, uint64(h.node), uint64(h.flags))
	for _, is := range []bool{h.direct, h.appendOnly, h.maps} {
		b = fields.AppendBool(b, is)
	}
	b = fields.AppendUvarints(b, uint64(h.failed), h.synced, uint64(h.run))
	b = fields.AppendBool(fields.AppendList(b, h.locked), h.dir != nil)
	if d := h.dir; d != nil {
		b = fields.AppendUvarints(b, d.dots[0], d.dots[1], uint64(d.at), d.next)
		b = appendAll(fields.AppendBytes(b, d.last), d.marks, fields.AppendBytes[string])
	}
	return b
}

// carriedDecoder takes apart what encode returned.
type carriedDecoder struct{ fields.Decoder }

func decodeCarried(b []byte) (c carried, err error) {
	d := carriedDecoder{fields.NewDecoder(b)}
	if version := d.Uvarint(); version != HandoverFormat {
		return c, errs.New(errs.NotSupported, "another version of dfs has left the mount: format %d, not %d", version, HandoverFormat)
	}
	for _, text := range []*string{&c.mount.Path, &c.mount.Type, &c.mount.Source, &c.mount.ID} {
		*text = d.String(maxCarried)
	}
	c.greeting = greeting{request: d.Bytes(smallReply), reply: d.Bytes(smallReply)}
	c.requests = fields.List(d.Count(maxCarried), func() []byte { return d.Bytes(maxIO + headRoom) })
	c.nextNode = nodeID(d.Uvarint())
	c.nodes = fields.List(d.Count(maxCarried), d.node)
	c.released = d.inos()
	c.nextHandle = d.Uvarint()
	c.handles = fields.List(d.Count(maxCarried), d.handle)
	c.lockers = fields.List(d.Count(maxCarried), func() carriedLocker {
		return carriedLocker{nodeID(d.Uvarint()), d.Uvarint(), d.Uvarint()}
	})
	c.tickets = d.Uvarint()
	c.meanings = fields.List(d.Count(maxCarried), func() carriedMeaning {
		return carriedMeaning{momentKey{d.Uint32(), nodeID(d.Uvarint()), d.name()}, meaning{d.time(), d.time(), d.time(), d.time()}}
	})
	c.pins = fields.List(d.Count(maxCarried), func() retention.Pin {
		return retention.Pin{At: d.time(), All: d.Bool(), Inos: d.inos()}
	})
	c.stale, c.changed = d.inos(), d.inos()
	c.names = fields.List(d.Count(maxCarried), func() carriedName {
		return carriedName{entry{ids.Ino(d.Uvarint()), d.name()}, d.Bool()}
	})
	if !d.Done() {
		return carried{}, errs.New(errs.Corrupt, "what is known of the mount cannot be read")
	}
	return c, nil
}

func (d *carriedDecoder) time() hlc.Timestamp { return hlc.Timestamp(d.Uvarint()) }
func (d *carriedDecoder) name() string        { return d.String(maxCarried) }

func (d *carriedDecoder) inos() []ids.Ino {
	return fields.List(d.Count(maxCarried), func() ids.Ino { return ids.Ino(d.Uvarint()) })
}

func (d *carriedDecoder) node() (n carriedNode) {
	sort := d.Byte()
	d.Require(sort <= byte(sortAnchor))
	n.nodeKey = nodeKey{sort: nodeSort(sort), ino: ids.Ino(d.Uvarint()), at: d.time(), parent: ids.Ino(d.Uvarint()), name: d.name()}
	if n.sort == sortPast {
		n.tree = unique.Make(pastTree{door: ids.Ino(d.Uvarint()), top: ids.Ino(d.Uvarint()), route: d.name(), snapshot: d.name()})
	}
	n.id, n.lookups = nodeID(d.Uvarint()), d.Uvarint()
	n.spot = spot{d.Uvarint(), d.name()}
	n.quota, n.size = d.Uvarint(), int64(d.Uvarint())
	n.losses = losses{d.Uvarint(), errs.Kind(d.Uint32()), d.Uvarint()}
	n.newest, n.wasLocked = d.Bool(), d.Bool()
	return n
}

func (d *carriedDecoder) handle() (h carriedHandle) {
	h.number, h.node, h.flags = d.Uvarint(), nodeID(d.Uvarint()), d.Uint32()
	h.direct, h.appendOnly, h.maps = d.Bool(), d.Bool(), d.Bool()
	h.failed, h.synced = errs.Kind(d.Uint32()), d.Uvarint()
	run := d.Byte()
	d.Require(run <= byte(runWrote))
	h.run = runState(run)
	h.locked = fields.List(d.Count(maxCarried), d.Uvarint)
	if d.Bool() {
		h.dir = &carriedStream{dots: [2]uint64{d.Uvarint(), d.Uvarint()}, at: d.time(), next: d.Uvarint(), last: d.name()}
		h.dir.marks = fields.List(d.Count(maxCarried), d.name)
	}
	return h
}
