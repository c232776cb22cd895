package streams

import (
	"bytes"
	"encoding/binary"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// maxRows is the most rows that one operation deletes, and the most senders that it examines (ST6).
const maxRows = 1024

// Apply executes an operation with the timestamp at, by the rules of format f. If it succeeds, the reply is a
// Result.
func Apply(f dataformat.Format, w index.Writer, at hlc.Timestamp, op []byte, data DataRef) (errs.Kind, []byte) {
	o, err := DecodeOp(op)
	if err != nil || data.Len > MaxData || data.Len > 0 && o.Code != Append && o.Code != Section {
		return errs.Invalid, nil
	}
	c := change{format: f, w: w, at: at, op: &o, id: o.Stream, data: data, deletions: maxRows}
	c.head, c.exists = getHead(w, o.Stream)
	c.result = Result{Position: c.head.last, Epoch: c.head.epoch}
	before := c.head
	if kind := c.run(); kind != errs.OK {
		return kind, nil
	}
	if c.exists && c.head != before {
		w.PutUnversioned(c.id.key(tableHead), c.head.encode())
	}
	return errs.OK, c.result.Encode()
}

// A change is the execution of one operation. Its methods reject it before they write.
type change struct {
	format dataformat.Format // whose rules apply
	w      index.Writer
	at     hlc.Timestamp
	op     *Op
	id     ID
	data   DataRef

	exists    bool
	head      head
	result    Result
	deletions int // how many more rows the operation may delete
}

func (c *change) run() errs.Kind {
	switch code := c.op.Code; {
	case code == Delete:
		return c.delete()
	case !c.exists && lostAt(c.w, c.id) > c.op.Since:
		return errs.Lost
	case code == Create:
		return c.create()
	case !c.exists || c.head.deleted:
		return errs.NotFound
	case code == Append:
		return c.append()
	case code == Confirm:
		return c.confirm()
	case code == Now:
		c.result.Time = c.at
		return errs.OK
	case code == Section:
		return c.section()
	case code == Trim:
		c.trim()
		return errs.OK
	}
	return c.changeMembers()
}

func (c *change) create() errs.Kind {
	spec, _ := c.w.Get(c.id.key(tableSpec))
	switch {
	case len(c.op.Old) > 0 && !bytes.Equal(spec, c.op.Old) && !bytes.Equal(spec, c.op.Spec):
		return errs.Stale
	case !c.exists:
		first := Position{Time: c.at}
		c.exists = true
		c.head = head{volatile: c.op.Volatile, created: c.at, last: first, start: first}
		c.result.Position = first
	case c.head.deleted:
		return errs.Busy
	case c.head.volatile != c.op.Volatile:
		return errs.Exists
	case bytes.Equal(spec, c.op.Spec):
		return errs.OK
	case !c.op.Replace:
		return errs.Exists
	case len(getMembers(c.w, c.id)) > 0:
		return errs.Busy
	default:
		c.noteForgotten()
	}
	c.w.PutUnversioned(c.id.key(tableSpec), c.op.Spec)
	return errs.OK
}

func (c *change) append() errs.Kind {
	o := c.op
	key := c.id.key(tableSender, c.op.Sender)
	value, _ := c.w.Get(key)
	s := decodeSender(value)
	switch {
	case o.CreatedBy != 0 && c.head.created > o.CreatedBy:
		return errs.NotFound
	case o.Volatile != c.head.volatile || o.Count > c.data.Len:
		return errs.Invalid
	case o.Counter <= s.counter && s.counter-o.Counter < uint64(len(s.recent)): // ST2
		c.result.Position = s.recent[len(s.recent)-1-int(s.counter-o.Counter)]
		return errs.OK
	case o.Counter != s.counter+1:
		return errs.Stale
	case c.head.volatile && !c.head.ready:
		return errs.WouldBlock
	}
	c.add(Entry{Sender: o.Sender}, uint64(o.Count))
	s = sender{counter: o.Counter, recent: append(s.recent[max(0, len(s.recent)+1-Window):], c.head.last)}
	c.w.PutUnversioned(key, s.encode())
	return errs.OK
}

func (c *change) confirm() errs.Kind {
	if value, _ := c.w.Get(c.id.key(tableSender, c.op.Sender)); decodeSender(value).counter < c.op.Counter {
		return errs.Stale
	}
	return errs.OK
}

// add appends an entry that takes the given number of versions (ST1).
func (c *change) add(e Entry, versions uint64) {
	e.Prev = c.head.last
	e.Position = Position{Version: c.head.last.Version + versions, Time: c.at}
	if !c.head.volatile {
		c.w.Add(c.id.key(tableEntry, uint64(c.at)), AppendEntry(appendRef(nil, c.data), &e))
	}
	c.head.last = e.Position
	c.head.appended += uint64(e.Size() + c.data.Len)
	c.result.Position = e.Position
	c.result.Prev = e.Prev
}

// changeMembers executes Join, Update and Leave.
func (c *change) changeMembers() errs.Kind {
	o := c.op
	members := getMembers(c.w, c.id)
	i := members.Index(o.Member)
	switch {
	case o.Code == Leave && i < 0:
		c.result.Members = members
		return errs.OK
	case o.Code == Leave && o.Ready && members[i].Ready && len(members.Ready()) == 1:
		return errs.Busy
	case o.Code == Join && i < 0 && len(members) == MaxMembers:
		return errs.TooLarge
	case o.Code == Update && (i < 0 || o.Epoch != c.head.epoch): // ST5
		return errs.Stale
	case o.Code == Update:
		members[i].Ready = o.Ready
		members[i].Info = o.Info
	case i >= 0:
		members = slices.Delete(members, i, i+1)
	}
	if o.Code == Join {
		founder := c.head.volatile && len(members.Ready()) == 0
		if founder {
			c.head.epoch++
		}
		members = append(members, Member{ID: o.Member, Ready: founder, Info: o.Info})
	}
	c.w.PutUnversioned(c.id.key(tableMembers), appendMembers(nil, members))
	c.head.ready = len(members.Ready()) > 0
	c.result.Members = members
	c.result.Epoch = c.head.epoch
	c.add(Entry{Members: members, Epoch: c.head.epoch}, 1)
	return errs.OK
}

func (c *change) section() errs.Kind {
	o := c.op
	h := &c.head
	if h.volatile {
		return errs.Invalid
	}
	if o.Index == 0 {
		_, _, superseded := c.w.Last(c.id.key(tableSnapshot, uint64(o.At.Time)), c.id.key(tableSnapshot+1))
		if superseded || !isEntry(c.w, c.id, o.At) {
			return errs.Stale
		}
		for i := range min(h.upload.Chunks, maxRows) { // trim deletes the rest
			c.w.Delete(c.id.sectionKey(h.upload.Time, uint32(i)))
		}
		h.uploader = o.Member
		h.upload = Snapshot{Position: o.At}
	} else if o.Member != h.uploader || o.At != h.upload.Position || int(o.Index) != h.upload.Chunks { // ST3
		return errs.Stale
	}
	c.w.Put(c.id.sectionKey(o.At.Time, o.Index), appendRef(nil, c.data))
	h.upload.Chunks++
	h.upload.Size += int64(c.data.Len)
	if o.Last {
		h.upload.Appended = h.appended
		c.w.PutUnversioned(c.id.key(tableSnapshot, uint64(o.At.Time)), appendSnapshot(nil, h.upload))
		h.uploader = MemberID{}
		h.upload = Snapshot{}
	}
	return errs.OK
}

// trim advances the start (ST4), and deletes some of what precedes it and of the expired senders.
func (c *change) trim() {
	h := &c.head
	snapshots := getSnapshots(c.w, c.id, c.head.start.Time)
	var stored uint64 // bytes of the snapshots from the one under consideration on
	for _, s := range snapshots {
		stored += uint64(s.Size)
	}
	remaining := h.appended + stored // if the start stays before the snapshot under consideration
	for _, s := range snapshots {
		if s.Time <= c.op.At.Time || c.op.Keep > 0 && remaining > c.op.Keep {
			h.start = s.Position
		}
		remaining = h.appended - s.Appended + stored
		stored -= uint64(s.Size)
	}
	for _, table := range []byte{tableSnapshot, tableSection} {
		c.deleteRows(c.id.key(table), c.id.key(table, uint64(h.start.Time)))
	}
	c.deleteRows(c.id.key(tableEntry), c.id.key(tableEntry, uint64(h.start.Time)+1))
	c.expireSenders()
}

// expireSenders examines the next senders in turn, and deletes those that have expired.
func (c *change) expireSenders() {
	var expired [][]byte
	from := c.head.nextSender
	examined := 0
	c.head.nextSender = 0
	c.w.Scan(c.id.key(tableSender, from), c.id.key(tableSender+1), func(key, value []byte) bool {
		examined++
		if examined > c.deletions {
			c.head.nextSender = binary.BigEndian.Uint64(key[len(key)-8:])
			c.result.More = c.result.More || len(expired) > 0
			return false
		}
		if s := decodeSender(value); s.expired(c.at) {
			expired = append(expired, bytes.Clone(key))
		}
		return true
	})
	for _, key := range expired {
		c.w.DeleteUnversioned(key)
	}
}

func (c *change) delete() errs.Kind {
	if !c.exists {
		if c.id.Shard == 0 { // the others are created with Op.Since, and there may be many
			c.noteDeletion()
		}
		return errs.OK
	}
	if len(getMembers(c.w, c.id)) > 0 {
		return errs.Busy
	}
	if spec, _ := c.w.Get(c.id.key(tableSpec)); len(c.op.Old) > 0 && !c.head.deleted && !bytes.Equal(spec, c.op.Old) {
		return errs.Stale
	}
	c.head.deleted = true
	c.noteForgotten()
	c.deleteRows(c.id.key(0), c.id.key(tableHead))
	c.deleteRows(c.id.key(tableHead+1), c.id.key(0xff))
	if !c.result.More {
		c.w.DeleteUnversioned(c.id.key(tableHead))
		c.exists = false
		c.noteDeletion()
	}
	return errs.OK
}

// noteDeletion keeps a stream that is missing from counting as lost (ST7).
func (c *change) noteDeletion() {
	if lostAt(c.w, c.id) != 0 {
		putTime(c.w, c.id.key(tableDeleted), c.at)
	}
}

// deleteRows deletes the rows in [from, to), as far as the operation's budget allows.
func (c *change) deleteRows(from, to []byte) {
	var keys [][]byte
	c.w.Scan(from, to, func(key, _ []byte) bool {
		if len(keys) == c.deletions {
			c.result.More = true
			return false
		}
		keys = append(keys, bytes.Clone(key))
		return true
	})
	for _, key := range keys {
		deleteRow(c.w, key)
	}
	c.deletions -= len(keys)
}
