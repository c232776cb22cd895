package namespace

import (
	"slices"
	"time"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
)

// These limit the time for which one Share occupies the replicas.
const (
	// MaxFileRequests limits Share.Requests.
	MaxFileRequests = 64
	// MaxWaits is the number of unanswered recalls from which a mount may make no further request.
	MaxWaits = 1024
	// MaxGrants limits the files and directories to which one mount has rights.
	MaxGrants = 1 << 17
)

// MaxPause is how long a recall waits for a mount that has announced a live upgrade.
const MaxPause = 5 * time.Second

// Share is the one operation by which a mount asks for rights to files, gives rights up, and
// recalls the rights of other mounts. A mount has at most one Share in flight, and may repeat the
// Share if its outcome is unknown.
//
// Result: ShareResult. Errors: Busy if the mount must start over with Reset, and Stale if a later
// Share or a later incarnation has replaced this one.
type Share struct {
	Holder Holder
	// Seq counts the holder's operations. A mount uses a right before the grant is durable, so a
	// crash of the namespace's group can lose a grant that is in use. No other mount would ever
	// recall that right. The gap in Seq reveals the loss, and the holder must start over with
	// Reset.
	Seq uint64
	// Reset first ends all rights and recalls of the holder, and of its earlier incarnations.
	Reset bool
	// NoRights makes Requests recall the conflicting rights, but grant nothing. A mount that is
	// configured to work without leases sets NoRights, because it must still see the writes that
	// other mounts have buffered. The guard also sets NoRights for its clients if it is configured
	// to allow no leases.
	NoRights bool
	// Draining says that the holder is alive, and still working on a recall.
	Draining bool
	// Pausing says that the holder is about to pass its open files to a later incarnation, in a
	// live upgrade. Meanwhile no process answers recalls, but the kernel keeps serving cached
	// pages. If a waiter went ahead, readers on the holder would see old data after the write had
	// returned. So a recall within the next MaxPause waits for up to MaxPause, and survives the new
	// incarnation's Reset.
	Pausing bool
	// Stalled says that the sender has lately seen a group stall. A draining mount then gets more
	// time for the recalls in Overdue; see spares.
	Stalled bool

	// Keep reduces the holder's rights to each listed file or directory to the given Rights. At
	// most MaxClaims.
	//
	// Keep can also split the rights to a whole directory into rights to single files. The files
	// must then come first, because they inherit only what the holder still has for the directory.
	Keep []Grant
	// Answers lists the recalls that the holder has carried out. At most MaxClaims.
	Answers []FileRecall
	// Overdue lists the sender's own recalls for which it has waited for RevokeAfter. A mount that
	// has still not answered loses all its rights, with the exceptions in spares. At most
	// MaxClaims.
	Overdue  []FileRecall
	Requests []FileRequest
}

// A FileRequest asks for rights to one file. The zero value asks for nothing.
type FileRequest struct {
	File FileRef
	// Uses are the uses that the mount needs. The mount may rely on them only once its recalls are
	// answered. Until then, another mount may still have buffered writes.
	Uses Rights
	// Outdated names the Caches of other mounts that a change by this mount has made out of date.
	Outdated Rights
	// Writes asks for the privileges that conflict with nothing.
	Writes bool
	// OnlyFile keeps the namespace from granting rights to the whole directory. A mount sets OnlyFile
	// in a directory that it shares with another mount. The guard sets OnlyFile if a confined client
	// can reach the file but not its Home. The client could otherwise delay the users of files outside
	// of its root.
	OnlyFile bool
}

// DrainAll is the request that precedes a snapshot. Every other mount that may buffer a file gets a recall of
// AllFiles, and answers once the writes that it had buffered are ordered. The request cannot be limited to the
// snapshot's directory, because a file that was moved there keeps its home.
//
// A confined client can thus send recalls to mounts outside of its directory. To limit the harm, those mounts keep
// their rights unless they are silent, and a slow answer does not count towards a ban.
var DrainAll = FileRequest{File: AllFiles, Uses: UsesFile}

// SnapshotPatience is how long each phase of taking a snapshot waits for a group that has stalled.
const SnapshotPatience = 5 * time.Second

// Conflicts returns the rights of other mounts that the request recalls.
func (q FileRequest) Conflicts() Rights { return q.Uses.Excludes() | q.Outdated }

// ShareResult is the result of Share.
type ShareResult struct {
	Grants  []Grant // one for each request: for its file, or for that file's directory
	Refused bool    // the holder gets no rights at present
	Sharing Sharing // after the operation
}

func (o Share) apply(c *change) (errs.Kind, []byte) {
	t := newRightsTable(c)
	self := o.Holder.Node
	s := t.sharing(self)
	if kind := o.checkOrder(s, t.now); kind != errs.OK {
		return kind, nil
	}
	if o.Reset {
		t.reset(self)
	}
	if o.Pausing {
		s.pausedAt = t.now
	}
	s.Incarnation = o.Holder.Incarnation
	s.Seq = o.Seq
	s.Revoked = false
	if o.Draining {
		s.drainingAt = t.now
	}
	for _, r := range o.Overdue {
		switch {
		case !slices.Contains(s.Waits, r): // answered meanwhile, or not the sender's recall
		case r.File == AllFiles && t.sharing(r.Holder).IsDraining(r, t.now):
			// At the limit, the snapshot goes ahead without this writer's buffered writes. The
			// writer keeps its rights, so that no snapshot costs a live mount its writes.
			if t.now-r.At >= hlc.Timestamp(o.drainAllLimit()) {
				t.withdraw(r)
			}
		case !o.spares(t.sharing(r.Holder), r, t.now):
			t.revoke(r.Holder)
		case o.Stalled: // the delay so far is not the holder's fault
			t.sharing(r.Holder).chargedTo = t.now
		case t.uncharged(r) >= hlc.Timestamp(RevokeAfter):
			// One charge counts at most RevokeAfter. A holder that is spared is therefore charged
			// as the wait goes on, or else 25 s of draining would cost no more than 1.2 s.
			t.charge(r)
		}
	}
	for _, g := range o.Keep {
		t.keep(self, g)
	}
	for _, r := range o.Answers {
		if slices.Contains(s.Recalls, r) {
			t.answer(r)
		}
	}
	if s.grants > MaxGrants {
		t.ban(s)
	}
	refused := o.NoRights || t.now < s.bannedUntil
	var grants []Grant
	for i, q := range o.Requests {
		// Skip repeated requests. Each DrainAll visits all mounts, and a client could fill a Share
		// with them.
		if !slices.Contains(o.Requests[:i], q) {
			t.recallConflicts(self, q)
		}
		if refused || q == DrainAll {
			q = FileRequest{}
		}
		grants = append(grants, t.grant(self, q))
	}
	t.save()
	result := codec.AppendBool(appendGrants(nil, grants), refused)
	return errs.OK, append(result, s.encode()...)
}

// drainAllLimit returns how long DrainAll waits for a mount that says that it is draining.
func (o Share) drainAllLimit() time.Duration {
	if o.Stalled { // snapshots must work while a data group is down
		return SnapshotPatience
	}
	return MaxStall
}

// spares reports whether a holder keeps its rights although a recall is overdue. A silent holder is
// spared only during a live upgrade; see Share.Pausing.
//
// Revoking MayBuffer can lose data: other mounts miss the buffered writes, and the shard may then
// refuse those writes. So a writer that says that it is draining gets MaxStall, which a slow link
// may need, and further time while the waiter reports a stall. A hostile writer can make the same
// claim, so time without a stall counts towards a ban.
//
// If the recall is not for MayBuffer, no writes are at stake. The holder then gets more time only
// while the waiter itself sees a stall, and never more than MaxStall.
func (o Share) spares(holder *Sharing, r FileRecall, now hlc.Timestamp) bool {
	if holder.PausedFor(r) && now-r.At < hlc.Timestamp(MaxPause) {
		return true
	}
	if !holder.IsDraining(r, now) {
		return false
	}
	recent := now-r.At < hlc.Timestamp(MaxStall)
	if r.Rights&MayBuffer != 0 {
		return recent || o.Stalled
	}
	return recent && o.Stalled
}

// checkOrder fails unless the operation continues from the state that the namespace has recorded.
func (o Share) checkOrder(s *Sharing, now hlc.Timestamp) errs.Kind {
	sameRun := o.Holder.Incarnation == s.Incarnation
	switch {
	case o.Holder.Incarnation < s.Incarnation, sameRun && o.Seq < s.Seq:
		return errs.Stale
	case o.Reset:
		return errs.OK
	case !sameRun, s.Revoked, o.Seq > s.Seq+1:
		return errs.Busy
	// A banned mount must give up its rights with Reset. Otherwise the mount could go on delaying
	// others with a slow answer for each right that it still has.
	case now < s.bannedUntil && s.grants > 0:
		return errs.Busy
	case len(o.Requests) > 0 && len(s.Waits) >= MaxWaits:
		return errs.Busy
	}
	return errs.OK
}

// Footprint implements Op.
func (Share) Footprint() footprint.Set { return footprint.Set{} }

// Encode implements Op.
func (o Share) Encode() []byte {
	b := codec.AppendUvarints(o.Holder.begin(opcode.Share), o.Seq)
	for _, flag := range [...]bool{o.Reset, o.NoRights, o.Draining, o.Pausing, o.Stalled} {
		b = codec.AppendBool(b, flag)
	}
	b = appendGrants(b, o.Keep)
	b = appendFileRecalls(b, o.Answers)
	b = appendFileRecalls(b, o.Overdue)
	b = codec.AppendUvarints(b, uint64(len(o.Requests)))
	for _, q := range o.Requests {
		b = append(q.File.append(b), byte(q.Uses), byte(q.Outdated))
		b = codec.AppendBool(b, q.Writes)
		b = codec.AppendBool(b, q.OnlyFile)
	}
	return b
}

func (f FileRef) append(b []byte) []byte {
	return codec.AppendUvarints(b, uint64(f.Home), uint64(f.Ino))
}

func (g Grant) append(b []byte) []byte { return append(g.File.append(b), byte(g.Rights)) }

func appendGrants(b []byte, grants []Grant) []byte {
	b = codec.AppendUvarints(b, uint64(len(grants)))
	for _, g := range grants {
		b = g.append(b)
	}
	return b
}

func appendFileRecalls(b []byte, recalls []FileRecall) []byte {
	b = codec.AppendUvarints(b, uint64(len(recalls)))
	for _, r := range recalls {
		b = codec.AppendUvarints(b, uint64(r.Holder), uint64(r.Waiter), uint64(r.At))
		b = r.append(b)
	}
	return b
}

func (d *decoder) share(h Holder) Share {
	return Share{
		Holder:   h,
		Seq:      d.Uvarint(),
		Reset:    d.Bool(),
		NoRights: d.Bool(),
		Draining: d.Bool(),
		Pausing:  d.Bool(),
		Stalled:  d.Bool(),
		Keep:     codec.List(d.Count(MaxClaims), d.grant),
		Answers:  d.fileRecalls(MaxClaims),
		Overdue:  d.fileRecalls(MaxClaims),
		Requests: codec.List(d.Count(MaxFileRequests), d.fileRequest),
	}
}

func (d *decoder) fileRef() FileRef { return FileRef{d.ino(), d.ino()} }

func (d *decoder) grant() Grant { return Grant{d.fileRef(), Rights(d.Byte())} }

func (d *decoder) fileRequest() FileRequest {
	q := FileRequest{d.fileRef(), Rights(d.Byte()), Rights(d.Byte()), d.Bool(), d.Bool()}
	d.Require(q.Uses&^Uses == 0 && q.Outdated&^Caches == 0)
	d.Require(q.File.Ino != 0 || q == FileRequest{} || q == DrainAll)
	return q
}

func (d *decoder) fileRecalls(limit int) []FileRecall {
	return codec.List(d.Count(limit), func() FileRecall {
		return FileRecall{d.node(), d.node(), d.timestamp(), d.grant()}
	})
}

// DecodeShareResult parses the result of Share.
func DecodeShareResult(b []byte) (ShareResult, error) {
	d := decoder{codec.NewDecoder(b)}
	r := ShareResult{codec.List(d.Count(MaxFileRequests), d.grant), d.Bool(), d.sharing()}
	return r, d.resultErr("share", b)
}

// BufferedDirs returns the directories in which an encoded operation may let a mount return from
// changes before they are ordered. These are the directories of an Acquire, and the homes of the
// files for which a Share asks for privileges.
//
// Other nodes expire their kernels' attributes in those directories now. By the time such a node
// sees a buffered write, the write has already returned.
func BufferedDirs(encoded []byte) (dirs []ids.Ino) {
	if !IsLeaseOp(encoded) {
		return nil
	}
	op, _ := Decode(encoded)
	switch op := op.(type) {
	case Acquire:
		return op.Footprint().Read
	case Share:
		for _, q := range op.Requests {
			if q.Writes {
				dirs = append(dirs, q.File.Home)
			}
		}
	}
	return dirs
}
