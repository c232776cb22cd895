package namespace

import (
	"encoding/binary"
	"slices"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
	"dfs/namespace/internal/table"
)

const (
	// LeaseTerm is how long a mount may use its leases after the start of a linearizable read that showed no
	// recall in its Holding.
	LeaseTerm = time.Second
	// RevokeAfter is how long a waiter must have known of a recall before it revokes the lease. Any
	// read by which the holder renewed its leases began before the recall. So after LeaseTerm, even
	// a holder that is cut off has stopped using its caches. The extra fifth allows for clocks that
	// run at different rates.
	RevokeAfter = LeaseTerm * 6 / 5
	// LeaseBan is how long a mount gets no lease after it has answered a recall late, or not at
	// all. Without the ban, a slow or hostile mount could take the lease again, and delay each
	// further change by RevokeAfter.
	LeaseBan = time.Minute
	// lateAnswer is the time from which an answer counts as late.
	lateAnswer = LeaseTerm / 2
	// promptAnswer is the time that any answer to a recall may take. The time beyond it accumulates
	// as a debt, and enough debt counts as a late answer. Otherwise a holder of a thousand leases
	// could answer each recall just before lateAnswer, and delay a writer for minutes. The debt
	// shrinks by 1/forgiveness of the time that passes.
	promptAnswer, forgiveness = 50 * time.Millisecond, 20
	// abandonedAfter is how long a mount may leave Holding.Asked unanswered before its intents
	// yield to other mounts' leases; see contest.
	abandonedAfter = 10 * time.Second

	// MaxClaims limits the directories of one operation, and so the time for which that operation
	// delays all others.
	MaxClaims = 512

	// MaxLeases limits the directories of one mount. A mount with leases or intents on this many
	// directories gets no further lease.
	MaxLeases = 1 << 13
	// maxIntents is the same limit for further intents. It is higher, because a mount without a
	// lease is only slower, whereas a mount without an intent cannot write.
	maxIntents = 1 << 16
	// maxIntendClaims limits an Intend and the conflicts of a refusal. It exceeds the number of
	// claims that ClaimsOf returns.
	maxIntendClaims = 16
)

// Parts is a set of the parts of a directory that a lease or an intent covers.
type Parts uint8

// The parts of a directory. Its files are the non-directories that have it as their Inode.Home.
const (
	// Paths is the names of the existing subdirectories. Only the removal or the rename of a
	// subdirectory changes Paths. So a mount can go on resolving /home/alice from its cache while
	// other mounts create entries in /home.
	Paths Parts = 1 << iota
	// Listing is the directory's entries, its inode and the inodes of its files, with their extended attributes.
	Listing
	// Contents is the data, sizes and times of the directory's files. The data shards store them.
	Contents
	// Permissions is the directory's mode, owner, flags and extended attributes, which decide who may
	// use the directory. Listing covers those too, but no mount gets Listing while another mount is
	// creating files in the directory. Permissions lets the kernel walk through such a directory without
	// a round trip.
	//
	// Permissions also promises that none of the directory's files gets new flags, capabilities, or a
	// set-user-ID or set-group-ID bit. The kernel asks for a file's capabilities before it first writes to
	// the file, and the write must then find all that it has to clear or to respect.
	Permissions

	// Exclusive is the right to queue changes of the directory; see Acquire. Every intent conflicts
	// with an exclusive lease. A reader records an intent on Exclusive alone, which recalls the
	// exclusive lease and leaves the leases of other readers in place.
	Exclusive
	// ExclusiveBelow appears only in intents, and conflicts with the exclusive leases in the
	// directory's whole tree. The leases of the intent's own mount are no exception: a snapshot,
	// for example, needs that mount's queue too.
	ExclusiveBelow

	// AllParts is what Lease can grant, and AllIntents what Intend can record.
	AllParts   = Paths | Listing | Contents | Permissions
	AllIntents = AllParts | Exclusive | ExclusiveBelow
)

// A Claim names parts of a directory.
type Claim struct {
	Dir   ids.Ino
	Parts Parts
	// For is the inode for whose sake the claim is made, or 0. A confined client may have a file
	// whose Home is deleted or outside of the client's root. The guard would refuse a claim on that
	// directory, unless For names the file that justifies the claim.
	For ids.Ino
}

// ClaimFor returns the claim that covers parts of an inode.
func ClaimFor(ino ids.Ino, n *Inode, parts Parts) Claim {
	if n.IsDir() {
		return Claim{Dir: ino, Parts: parts, For: ino}
	}
	return Claim{Dir: n.Home, Parts: parts, For: ino}
}

// A Holder is one incarnation of a node or a client.
type Holder struct {
	Node        ids.NodeID `cbor:"1,keyasint,omitempty"`
	Incarnation uint32     `cbor:"2,keyasint,omitempty"`
}

func (h Holder) inRange() bool { return h.Node != 0 && h.Incarnation != 0 }

// A Holding is what the namespace records about a Holder. The holder reads the record to learn of
// recalls, and so renews its leases; see LeaseTerm.
type Holding struct {
	Incarnation uint32
	Since       hlc.Timestamp // the leases that were granted before this time have been revoked
	Asked       hlc.Timestamp // when another mount asked the holder to return its unused intents, or 0
	Recalls     []Recall      // the unanswered recalls, oldest first
	Dirs        uint64        // number of directories with a lease or an intent

	bannedUntil hlc.Timestamp
	forgivenAt  hlc.Timestamp // when the debt of slow answers will be zero; see chargeAnswer
}

// A Recall asks a holder to return a lease.
type Recall struct {
	Dir   ids.Ino
	Parts Parts
	At    hlc.Timestamp
}

// RecalledAt reports whether a recall with this timestamp is unanswered.
func (h *Holding) RecalledAt(at hlc.Timestamp) bool {
	return slices.ContainsFunc(h.Recalls, func(r Recall) bool { return r.At == at })
}

// HoldingKey returns the key of a node's or a client's Holding.
func HoldingKey(node ids.NodeID) []byte {
	return binary.BigEndian.AppendUint32(append(make([]byte, 0, 13), table.Holding), uint32(node))
}

// heldKey returns the key that lists dir among the directories of a holder.
func heldKey(node ids.NodeID, dir ids.Ino) []byte {
	return binary.BigEndian.AppendUint64(HoldingKey(node), uint64(dir))
}

func tenureKey(dir ids.Ino) []byte { return table.InoKey(table.Tenure, dir, 0) }

// GetHolding returns the Holding of a node or a client, which is zero if it has none. The record is
// unversioned, so r must show the newest state.
func GetHolding(r index.Reader, node ids.NodeID) Holding {
	v, ok := r.Get(HoldingKey(node))
	if !ok {
		return Holding{}
	}
	d := decoder{codec.NewDecoder(v)}
	h := d.holding()
	if !d.Done() {
		panicf("T6: malformed holding %x", v)
	}
	return h
}

func (d *decoder) holding() Holding {
	return Holding{
		Incarnation: d.Uint32(), Since: d.timestamp(), Asked: d.timestamp(), Dirs: d.Uvarint(),
		bannedUntil: d.timestamp(), forgivenAt: d.timestamp(),
		Recalls: codec.List(d.Count(d.Len()), func() Recall { return Recall{d.ino(), d.parts(), d.timestamp()} }),
	}
}

func (h *Holding) encode() []byte {
	b := codec.AppendUvarints(nil, uint64(h.Incarnation), uint64(h.Since), uint64(h.Asked), h.Dirs,
		uint64(h.bannedUntil), uint64(h.forgivenAt), uint64(len(h.Recalls)))
	for _, r := range h.Recalls {
		b = codec.AppendUvarints(b, uint64(r.Dir), uint64(r.Parts), uint64(r.At))
	}
	return b
}

// A tenure is the lease and the intent that one holder has on one directory.
type tenure struct {
	node          ids.NodeID
	lease, intent Parts
}

func loadTenures(r index.Reader, dir ids.Ino) []tenure {
	v, ok := r.Get(tenureKey(dir))
	if !ok {
		return nil
	}
	d := decoder{codec.NewDecoder(v)}
	all := codec.List(d.Count(d.Len()), func() tenure { return tenure{d.node(), d.parts(), d.parts()} })
	if !d.Done() {
		panicf("T6: malformed leases %x of directory %d", v, dir)
	}
	return all
}

func encodeTenures(all []tenure) []byte {
	b := codec.AppendUvarints(nil, uint64(len(all)))
	for _, t := range all {
		b = codec.AppendUvarints(b, uint64(t.node), uint64(t.lease), uint64(t.intent))
	}
	return b
}

// IsLeased reports whether a mount other than self has a lease on a part of a claim. r must show the newest state.
func IsLeased(r index.Reader, c Claim, self ids.NodeID) bool {
	return slices.ContainsFunc(loadTenures(r, c.Dir), func(t tenure) bool { return t.node != self && t.lease&c.Parts != 0 })
}

// MayBeLeased reports whether an encoded operation can fail with errs.Leased.
func MayBeLeased(op []byte) bool {
	return TakesAuthor(op) || (opcode.Of(op) == opcode.Snapshot || opcode.Of(op) == opcode.SetQuota)
}

// leased returns a claim for each inode that the operation has changed, and that a mount other than
// the author may have cached under a lease (T15).
func (c *change) leased() (conflicts []Claim) {
	for _, n := range c.inodes {
		if !n.dirty || n.isNew {
			continue
		}
		claim := ClaimFor(n.ino, &n.Inode, Listing)
		if n.lostSubdir {
			claim.Parts |= Paths
		}
		if n.changesPermissions() {
			claim.Parts |= Permissions
		}
		if IsLeased(c.r, claim, c.author.Node) {
			conflicts = append(conflicts, claim)
		}
	}
	return conflicts
}

// access holds the fields of an inode that the part Permissions is about.
type access struct {
	mode, uid, gid uint32
	flags          FileFlags
}

func (n *Inode) access() access { return access{n.Mode, n.UID, n.GID, n.Flags} }

// changesPermissions reports whether the operation breaks what the part Permissions promises about
// the inode.
func (n *loadedInode) changesPermissions() bool {
	if n.IsDir() {
		return n.access() != n.before || n.changedXattr
	}
	gained := n.Mode &^ n.before.mode
	return gained&(ModeSetuid|ModeSetgid) != 0 || n.Flags&^n.before.flags != 0 || n.gotCapabilities
}

// ClaimsOf returns the intents that a mount needs so that op does not fail with errs.Leased. The
// result holds as long as the names in op refer to the same inodes as in r. Unlike Try, ClaimsOf
// accepts an r that mixes rows of different states.
func ClaimsOf(r index.Reader, op Op) (claims []Claim) {
	f := op.Footprint()
	changed := slices.Clone(f.Attrs)
	for _, at := range f.Added {
		claims = append(claims, Claim{Dir: at.Dir, Parts: Listing})
	}
	for _, at := range f.Removed {
		claims = append(claims, Claim{Dir: at.Dir, Parts: Listing | Paths})
		if ino, t, err := Lookup(r, at.Dir, at.Name); err == nil {
			changed = append(changed, ino)
			if t == Directory && f.Ancestors {
				claims = append(claims, Claim{Dir: ino, Parts: ExclusiveBelow})
			}
		}
	}
	for _, ino := range changed {
		if n, err := Stat(r, ino); err == nil {
			claim := ClaimFor(ino, &n, Listing)
			if slices.Contains(f.Attrs, ino) {
				claim.Parts |= Permissions
			}
			claims = append(claims, claim)
		}
	}
	// Near a limit, a change waits for all queues under the quota; see delegated. The quota may get
	// near the limit before op is applied, so always claim its tree.
	//
	// The tree of the outermost quota contains the trees of the others. Quotas nest to any depth, so
	// a claim for each quota would exceed maxIntendClaims.
	for _, ino := range append(f.Dirs(), changed...) {
		n, _ := Stat(r, ino)
		var outermost ids.Ino
		for _, q := range Enclosing(r, n.Quota) {
			outermost = q.Dir
		}
		if outermost != 0 {
			claims = append(claims, Claim{Dir: outermost, Parts: ExclusiveBelow})
		}
	}
	return slices.Compact(claims)
}

// checkLeases verifies that the records of directories and of holders agree, and that every lease that
// conflicts with an intent is recalled.
func (c *checker) checkLeases() {
	dirs := map[ids.NodeID]uint64{}
	from, to := table.Range(table.Tenure)
	c.r.Scan(from, to, func(k, _ []byte) bool {
		dir := table.KeyIno(k)
		all := loadTenures(c.r, dir)
		for _, t := range all {
			dirs[t.node]++
			h := GetHolding(c.r, t.node)
			if _, listed := c.r.Get(heldKey(t.node, dir)); !listed || h.Dirs == 0 {
				c.report("T6: holder %d does not list directory %d", t.node, dir)
			}
			for _, r := range h.Recalls {
				if r.Dir == dir {
					t.lease &^= r.Parts
				}
			}
			if slices.ContainsFunc(all, func(o tenure) bool { return o.node != t.node && o.intent&t.lease != 0 }) {
				c.report("T15: the lease of %d on directory %d conflicts with an intent, and is not recalled", t.node, dir)
			}
		}
		return true
	})
	from, to = table.Range(table.Holding)
	c.r.Scan(from, to, func(k, v []byte) bool {
		node := ids.NodeID(binary.BigEndian.Uint32(k[1:]))
		if len(v) > 0 && GetHolding(c.r, node).Dirs != dirs[node] {
			c.report("T6: holder %d has %d directories, counted %d", node, GetHolding(c.r, node).Dirs, dirs[node])
		}
		return true
	})
}
