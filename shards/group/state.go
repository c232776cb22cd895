package group

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/statemachine"
)

const (
	// Root is the group of all nodes. It holds the registry, and never owns a subgroup.
	Root ids.Group = 0
	// First is the group that owns every subgroup when a cluster is created.
	First ids.Group = 1
)

// system is the index subgroup of this package's state.
const system = statemachine.Private

// The first byte of a key selects its table.
const (
	tableSeals    = 'e'
	tableFence    = 'f'
	tableLoss     = 'n'
	tableLane     = 'o'
	tablePiece    = 'p'
	tableRegistry = 'r'
	tableShard    = 's'
	tableFormat   = 'v'
	tableRewound  = 'w'
	tableSkipped  = 'x'
)

// ShardState is the relation of a group to a subgroup. The values are stored.
type ShardState uint32

// The states; see the package comment.
const (
	Absent ShardState = iota
	Incoming
	Owned
	Sealed
	Received
)

// Readable reports whether the group has all rows of the subgroup, at least up to its Seal.
func (s ShardState) Readable() bool { return s == Owned || s == Sealed }

// shard is the stored state of a subgroup.
type shard struct {
	state              ShardState
	move, attempt, seq uint64 // see Step
}

func subKey(table byte, sub ids.Subgroup) []byte { return []byte{table, byte(sub >> 8), byte(sub)} }

func nodeKey(table byte, node ids.NodeID) []byte {
	return binary.BigEndian.AppendUint32(append(make([]byte, 0, 6), table), uint32(node))
}

func pieceKey(sub ids.Subgroup, lsn uint64) []byte {
	return binary.BigEndian.AppendUint64(subKey(tablePiece, sub), lsn)
}

func scanPieces(r index.Reader, sub ids.Subgroup, fn func(key, value []byte) bool) {
	r.Scan(subKey(tablePiece, sub), subKey(tablePiece, sub+1), fn)
}

func putPiece(w index.Writer, sub ids.Subgroup, lsn uint64, place statemachine.DataRef) {
	putNumbers(w, pieceKey(sub, lsn), place.LSN, uint64(place.Off), uint64(place.Len))
}

func decodePiece(value []byte) statemachine.DataRef {
	d := codec.NewDecoder(value)
	return statemachine.DataRef{LSN: d.Uvarint(), Off: int(d.Uint32()), Len: int(d.Uint32())}
}

// getNumber returns the number stored under key, or 0.
func getNumber(r index.Reader, key []byte) uint64 {
	value, _ := r.Get(key)
	n, _ := binary.Uvarint(value)
	return n
}

func putNumbers(w index.Writer, key []byte, values ...uint64) {
	w.PutUnversioned(key, codec.AppendUvarints(nil, values...))
}

func getShard(r index.Reader, g ids.Group, sub ids.Subgroup) shard {
	value, ok := r.Get(subKey(tableShard, sub))
	if !ok && g == First {
		return shard{state: Owned}
	}
	d := codec.NewDecoder(value)
	return shard{state: ShardState(d.Uint32()), move: d.Uvarint(), attempt: d.Uvarint(), seq: d.Uvarint()}
}

// StateOf returns the state of a subgroup in the index of a replica of g.
func StateOf(x *index.Index, g ids.Group, sub ids.Subgroup) ShardState {
	return getShard(x.At(system, hlc.Latest), g, sub).state
}

// Holdings lists what a replica has. If the registry is lost, a recovery makes a new registry from
// the Holdings of all replicas.
type Holdings struct {
	Shards     map[ids.Subgroup]Holding `json:"shards"`              // the subgroups that are not Absent
	LastNode   ids.NodeID               `json:"last_node,omitempty"` // the highest IDs of SendersOf
	LastClient ids.NodeID               `json:"last_client,omitempty"`
	Skipped    uint32                   `json:"skipped,omitempty"` // see SkipCounter
}

// A Holding is the state of a subgroup in a replica, and the ID of the move that has led to that state, or 0.
type Holding struct {
	State ShardState `json:"state"`
	Move  uint64     `json:"move,omitempty"`
	// Discarded says that Move has ended with a Discard here, so that no further attempt of that
	// move can begin.
	Discarded bool `json:"discarded,omitempty"`
}

// ranks orders the complete copies that one move can leave of a subgroup. An Owned copy has the
// latest changes. A Sealed source outranks a destination that is only Received, because the move
// may have been reverted, which makes the source the owner again.
var ranks = map[ShardState]int{Owned: 3, Sealed: 2, Received: 1}

// Complete reports whether the replica has a copy from which the subgroup can continue.
func (h Holding) Complete() bool { return ranks[h.State] > 0 }

// Compare orders two complete copies of a subgroup. The result is positive if h is the later copy.
func (h Holding) Compare(other Holding) int {
	return cmp.Or(cmp.Compare(h.Move, other.Move), cmp.Compare(ranks[h.State], ranks[other.State]))
}

func (s shard) holding() Holding {
	return Holding{State: s.state, Move: s.move, Discarded: s.attempt == math.MaxUint64}
}

// Holding returns what the replica has of a subgroup.
func (r *Replica) Holding(sub ids.Subgroup) Holding {
	return getShard(r.Index.At(system, hlc.Latest), r.ID, sub).holding()
}

// HoldingsOf reads the index of a replica of g, in a cluster with a number of data shards.
func HoldingsOf(x *index.Index, g ids.Group, dataShards int) Holdings {
	own := x.At(system, hlc.Latest)
	h := Holdings{Shards: map[ids.Subgroup]Holding{}, Skipped: fenceOf(own, SkipCounter)}
	for sub := range ids.Subgroup(dataShards + 1) {
		if s := getShard(own, g, sub); s.state != Absent {
			h.Shards[sub] = s.holding()
		}
	}
	for origin := range SendersOf(x) {
		if origin.IsClient() {
			h.LastClient = max(h.LastClient, origin)
		} else {
			h.LastNode = max(h.LastNode, origin)
		}
	}
	return h
}

// A Sender is what a group remembers of a node or a client. Either field may be 0.
type Sender struct {
	Incarnation uint32 `json:"incarnation,omitempty"` // the highest that has sent an operation
	Fenced      uint32 `json:"fenced,omitempty"`      // see Fence.Mount
}

// Senders has a Sender for each node and client that some groups know.
type Senders map[ids.NodeID]Sender

// Add raises the entry of a node or a client to at least s.
func (all Senders) Add(id ids.NodeID, s Sender) {
	all[id] = Sender{max(all[id].Incarnation, s.Incarnation), max(all[id].Fenced, s.Fenced)}
}

// SendersOf returns the senders that the index of a replica knows.
func SendersOf(x *index.Index) Senders {
	all := Senders{}
	scan := func(table byte, sender func(first uint32) Sender) {
		x.At(system, hlc.Latest).Scan([]byte{table}, []byte{table + 1}, func(key, value []byte) bool {
			first, _ := binary.Uvarint(value)
			all.Add(ids.NodeID(binary.BigEndian.Uint32(key[1:])), sender(uint32(first)))
			return true
		})
	}
	scan(tableLane, func(incarnation uint32) Sender { return Sender{Incarnation: incarnation} })
	scan(tableFence, func(mount uint32) Sender { return Sender{Fenced: mount} })
	delete(all, SkipCounter)
	return all
}

var skippedKey = []byte{tableSkipped}

// skip records that the operation at a timestamp did not reach the application (GR6), and returns
// its result.
func skip(w index.Writer, kind errs.Kind, body []byte) (errs.Kind, []byte) {
	w.Put(skippedKey, []byte{byte(kind)})
	return kind, body
}

// Skipped reports whether the logged operation with a retained timestamp was a repetition, was
// rejected because of a move or a fence, or was canceled (GR6). x is the index of a replica that has
// applied the operation.
func Skipped(x *index.Index, at hlc.Timestamp) bool { return SkippedIn(x, at-1, at) }

// SkippedIn reports whether Skipped holds for any timestamp in (after, upTo].
func SkippedIn(x *index.Index, after, upTo hlc.Timestamp) bool {
	since, ok := x.Since(system, skippedKey, upTo)
	return ok && since > after
}

// An Entry is a value in the registry.
type Entry struct {
	Revision uint64
	Value    []byte
}

// Entries returns the registry as applied to x, the index of a replica of the root group. The
// latest changes may not be durable yet.
func Entries(x *index.Index) map[string]Entry {
	all := map[string]Entry{}
	x.At(system, hlc.Latest).Scan([]byte{tableRegistry}, []byte{tableRegistry + 1}, func(key, value []byte) bool {
		revision, n := binary.Uvarint(value)
		all[string(key[1:])] = Entry{Revision: revision, Value: bytes.Clone(value[n:])}
		return true
	})
	return all
}

// Value returns the value of one key of Entries, or nil.
func Value(x *index.Index, key string) []byte {
	row, _ := x.At(system, hlc.Latest).Get(append([]byte{tableRegistry}, key...))
	_, n := binary.Uvarint(row)
	return bytes.Clone(row[n:])
}

// MaxInFlight is the most operations of one lane whose results a group remembers.
const MaxInFlight = 64

// laneState is the deduplication state of one lane (GR1).
type laneState struct {
	incarnation uint32
	counter     uint64
	results     []numberedOutcome // ascending
}

type numberedOutcome struct {
	counter uint64
	Outcome
}

func laneKey(e *Envelope) []byte { return append(nodeKey(tableLane, e.Origin), e.Lane) }

func getLane(r index.Reader, key []byte) laneState {
	value, _ := r.Get(key)
	d := codec.NewDecoder(value)
	s := laneState{incarnation: d.Uint32(), counter: d.Uvarint()}
	s.results = codec.List(d.Count(MaxInFlight), func() numberedOutcome {
		return numberedOutcome{s.counter - d.Uvarint(), readOutcome(&d)}
	})
	return s
}

// advance uses up the counter of e.
func (s *laneState) advance(e *Envelope) {
	if e.Incarnation != s.incarnation {
		s.results = nil
	}
	s.incarnation = e.Incarnation
	s.counter = e.Counter
}

// allSucceeded reports whether each operation that e.After names is known to have succeeded. The
// router names only operations whose results it has not received, so the group still has those results.
func (s *laneState) allSucceeded(e *Envelope) bool {
	missing := e.After
	for _, r := range s.results {
		if r.Kind == errs.OK && e.Incarnation == s.incarnation {
			missing &^= 1 << (e.Counter - 1 - r.counter)
		}
	}
	return missing == 0
}

// add records the result of e, and forgets the results that the router has received.
func (s *laneState) add(e *Envelope, o Outcome) {
	s.advance(e)
	for len(s.results) > 0 && (s.results[0].counter < e.Oldest || len(s.results) >= MaxInFlight) {
		s.results = s.results[1:]
	}
	s.results = append(s.results, numberedOutcome{e.Counter, o})
}

func (s *laneState) encode() []byte {
	b := codec.AppendUvarints(make([]byte, 0, 64), uint64(s.incarnation), s.counter, uint64(len(s.results)))
	for i := range s.results {
		b = s.results[i].append(binary.AppendUvarint(b, s.counter-s.results[i].counter))
	}
	return b
}
