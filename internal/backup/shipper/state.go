package shipper

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/backup/format"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/shards/registry"
)

// Key is the registry key of the State. It is absent unless the cluster has a backup.
const Key = "backup"

func init() { registry.Declare[State](Key) }

const (
	// A cut is announced ahead of time, because each worker must capture its replica before the cut
	// passes. The lead doubles, within these limits, whenever a worker is late.
	minLead, maxLead = 40 * time.Millisecond, 20 * time.Second
	// The pause after a failed attempt doubles between these limits.
	minBackoff, maxBackoff = 100 * time.Millisecond, 30 * time.Second
	// quietFailures is how many attempts in a row may end by a failover or a move before the status
	// shows an error.
	quietFailures = 6
	// maxRuns bounds Upload.Runs, to which each failed attempt may add. At this number, the
	// coordinator lists the runs in a round without a new cut, and the State forgets them.
	maxRuns = 128
	// maxGaps is how many gaps the State remembers. The rounds record all of them.
	maxGaps = 8
	// minGarbage is the least number of bytes that a new chain must save; see ShouldRenew.
	minGarbage = 16 << 20
)

// State is the replicated state of a backup. Its methods decide, and do no I/O.
type State struct {
	control.BackupSettings
	Created    hlc.Timestamp     `json:"created"`
	Descriptor format.Descriptor `json:"descriptor"` // of the target

	// Chains has the current chain, followed by its successor if a full backup has begun. Chains is
	// empty until all running nodes have found that they can use the target.
	Chains []*Chain              `json:"chains,omitempty"`
	Access map[ids.NodeID]string `json:"access,omitempty"` // why a node cannot use the target; "" if it can
	Latest hlc.Timestamp         `json:"latest,omitempty"` // the latest Chain.Stored
	Wanted hlc.Timestamp         `json:"wanted,omitempty"` // dfs backup sync waits for a cut at or after this time

	// Newest is the last chain that was begun, even if it was given up. Otherwise checkChain would
	// take the remains of a cancelled full backup for the chain of another cluster.
	Newest    format.Chain           `json:"newest,omitempty"`
	Rekeyed   format.Chain           `json:"rekeyed,omitempty"`  // the last chain that was begun for a new recipient
	GivenUp   *control.BackupGivenUp `json:"given_up,omitempty"` // why Newest was given up, or nil
	Leftovers []Leftover             `json:"leftovers,omitempty"`

	// Skipped is when a step of the scheduled check has last skipped an archived object.
	Skipped hlc.Timestamp `json:"skipped,omitempty"`

	Halted      string              `json:"halted,omitempty"` // why the cluster has stopped writing for good
	Lost        string              `json:"lost,omitempty"`   // why no chain has a cut any more
	ExpireError string              `json:"expire_error,omitempty"`
	Gaps        []control.BackupGap `json:"gaps,omitempty"`
}

// A Chain is the state of a chain that is being written.
type Chain struct {
	ID     format.Chain  `json:"id"`
	Rounds int           `json:"rounds,omitempty"` // written so far
	Digest string        `json:"digest,omitempty"` // of the last round
	Cut    hlc.Timestamp `json:"cut,omitempty"`    // of the last complete attempt, or 0
	Size   int64         `json:"size,omitempty"`   // the sums over the runs of those rounds
	Bytes  int64         `json:"bytes,omitempty"`
	Damage string        `json:"damage,omitempty"` // names an object that was found missing or altered
	// DecryptedDamage is what the last check with the private key has found. A check without the
	// key does not reset the field, because such a check cannot see wrong bytes inside an object
	// with a valid checksum.
	DecryptedDamage string `json:"decrypted_damage,omitempty"`
	// Corrupt names data that the chain lacks because the data failed its checksum in the cluster.
	// All objects may be intact all the same, so no check of the objects resets the field.
	Corrupt string `json:"corrupt,omitempty"`
	// Originals is the time up to which the chain has all writes that a new reflink copy can share.
	// A run does not upload the data of those writes again. Originals equals Cut, or the previous
	// cut if the last round has left out purged data; see run.leaveOut.
	Originals hlc.Timestamp `json:"originals,omitempty"`

	// See idle.go.
	Stored  hlc.Timestamp `json:"stored,omitempty"`  // the last cut that a round or a note has
	Changed hlc.Timestamp `json:"changed,omitempty"` // the last attempt with a Report.Changed
	Locked  hlc.Timestamp `json:"locked,omitempty"`  // the last cut at which the store refused to delete a note
	Noted   bool          `json:"noted,omitempty"`   // a note follows the last round

	Objects int64 `json:"objects,omitempty"` // of the rounds so far, counting each copy
	Check   Check `json:"check,omitzero"`

	Upload
}

// An Upload is the state of the next round of a chain.
type Upload struct {
	Attempt hlc.Timestamp `json:"attempt,omitempty"` // the cut of the attempt that is under way, or 0
	Runs    []format.Run  `json:"runs,omitempty"`
	Marks   []Mark        `json:"marks,omitempty"` // the latest first
	Thinned hlc.Timestamp `json:"thinned,omitempty"`
	Window  time.Duration `json:"window,omitempty"` // see Report
	Purged  bool          `json:"purged,omitempty"` // see Report

	Lead         time.Duration `json:"lead,omitempty"`
	Failures     int           `json:"failures,omitempty"` // since the last progress
	Retry        hlc.Timestamp `json:"retry,omitempty"`    // the end of the pause after the last failure
	Error        string        `json:"error,omitempty"`
	FailingSince hlc.Timestamp `json:"failing_since,omitempty"`
}

// A Mark says that the runs of the next round have uploaded keys of Subs up to the timestamp UpTo.
type Mark struct {
	UpTo hlc.Timestamp  `json:"up_to"`
	Subs []ids.Subgroup `json:"subs"`
	End  []byte         `json:"end,omitempty"` // unless End is nil, the mark covers only the keys before End
}

// A Span is a range of keys, and the timestamp up to which a chain has them.
type Span struct {
	From, To []byte // a nil To means no bound
	UpTo     hlc.Timestamp
}

// Spans divides the keys of a subgroup by how far they have been uploaded, in ascending order of
// keys. A run goes through the keys in that order, so each span is further behind than the previous
// span.
//
// For example, the last cut is 10:00, and the attempt for 10:01 has failed at the key m. The next
// run uploads the keys before m from 10:01 on, and the other keys from 10:00 on. With a single
// starting time, the run would either repeat versions (BS2) or skip versions (BS1).
func (c *Chain) Spans(sub ids.Subgroup) (spans []Span) {
	var from []byte
	for _, m := range c.Marks {
		if !slices.Contains(m.Subs, sub) {
			continue
		}
		spans = append(spans, Span{from, m.End, m.UpTo})
		if m.End == nil {
			return spans
		}
		from = m.End
	}
	return append(spans, Span{From: from, UpTo: c.Cut})
}

// Remaining returns those of subs that have not reached the cut of the present attempt.
func (c *Chain) Remaining(subs []ids.Subgroup) []ids.Subgroup {
	return slices.DeleteFunc(slices.Clone(subs), func(sub ids.Subgroup) bool {
		spans := c.Spans(sub)
		return c.Attempt == 0 || spans[len(spans)-1].UpTo == c.Attempt
	})
}

// mark adds m, and removes m's subgroups from the earlier marks whose keys m covers.
func (c *Chain) mark(m Mark) {
	for i := range c.Marks {
		old := &c.Marks[i]
		if m.End == nil || old.End != nil && bytes.Compare(old.End, m.End) <= 0 {
			old.Subs = slices.DeleteFunc(old.Subs, func(sub ids.Subgroup) bool { return slices.Contains(m.Subs, sub) })
		}
	}
	c.Marks = slices.DeleteFunc(slices.Insert(c.Marks, 0, m), func(m Mark) bool { return len(m.Subs) == 0 })
}

// A Report is the progress of a run since it began. Each report replaces the run's previous report,
// so recording a report twice does no harm.
type Report struct {
	Attempt hlc.Timestamp
	Run     format.Run
	Subs    []ids.Subgroup // the subgroups of the run, in the order of their upload
	Done    int            // how many of Subs are complete
	End     []byte         // unless End is nil, the keys of Subs[Done] before End are complete too
	Changed bool           // the run has a row other than the retention row; see isIdleThinning
	Corrupt string         // see Chain
	Purged  bool           // the run has left out the data of a purged file

	// These are 0 unless the run has the namespace.
	Thinned hlc.Timestamp // retention.Retained.From at the cut
	Window  time.Duration // retention.Policy.All at the cut
}

// errSuperseded is the error of a change that belongs to an attempt which has ended.
var errSuperseded = errs.New(errs.Stale, "the attempt has been superseded")

// Record adds a report. It fails with errSuperseded if the attempt is over, or if another run of
// the attempt has already reported on one of the subgroups. After a change of a group's leader, the
// old and the new leader may both be uploading. If both runs counted, the chain would have their
// versions twice (BS2).
func (c *Chain) Record(r Report) error {
	i := slices.IndexFunc(c.Runs, func(run format.Run) bool { return run.ID == r.Run.ID })
	taken := slices.ContainsFunc(r.Subs, func(sub ids.Subgroup) bool { return c.Spans(sub)[0].UpTo == r.Attempt })
	switch {
	case r.Attempt != c.Attempt || i < 0 && taken:
		return errSuperseded
	case i < 0:
		c.Runs = append(c.Runs, r.Run)
	default:
		c.Runs[i] = r.Run
	}
	c.mark(Mark{UpTo: r.Attempt, Subs: slices.Clone(r.Subs[:r.Done])})
	if r.End != nil {
		c.mark(Mark{UpTo: r.Attempt, Subs: []ids.Subgroup{r.Subs[r.Done]}, End: r.End})
	}
	if r.Changed {
		c.Changed = r.Attempt
	}
	c.Corrupt = cmp.Or(c.Corrupt, r.Corrupt)
	c.Purged = c.Purged || r.Purged
	c.Thinned = max(c.Thinned, r.Thinned)
	c.Window = cmp.Or(r.Window, c.Window)
	return nil
}

// Due returns when the coordinator should next act for a chain, or hlc.Latest if it has to wait for the workers.
func (s *State) Due(c *Chain, shards int) hlc.Timestamp {
	_, complete := c.Round(shards)
	switch {
	case s.Halted != "" || c.Attempt != 0 && !complete:
		return hlc.Latest
	case complete || c.Cut == 0 || len(c.Marks) > 0:
		return c.Retry
	// dfs backup sync is waiting, or the chain has to catch up with its predecessor.
	case c.Cut < s.Wanted || c.Cut < s.Latest:
		return c.Retry
	}
	// Suppose that the cluster keeps every moment for only 30 s (Window), and the interval is a
	// minute. Half of each minute would be thinned before its upload. So a short window shortens
	// the interval.
	interval := min(s.Interval, max(c.Window/3, time.Second))
	return max(c.Retry, c.Cut+hlc.Timestamp(interval-c.lead()))
}

func (c *Chain) lead() time.Duration { return max(c.Lead, minLead) }

// Begin announces the cut of an attempt. The cut is a whole millisecond, so that dfs prints it
// exactly. A user who passes the printed time to --at then gets the cut itself, and not a moment
// inside the round.
func (c *Chain) Begin(now hlc.Timestamp) {
	// An earlier coordinator may have had a faster clock. The new cut must be later than all that
	// its attempts have uploaded.
	for _, m := range c.Marks {
		now = max(now, m.UpTo)
	}
	cut := max(now, c.Cut) + hlc.Timestamp(c.lead())
	c.Attempt = cut - cut%hlc.Timestamp(time.Millisecond)
}

// Round returns the round to write, if there is one. Once there is, neither a report nor Abort
// changes the round. A coordinator may store the round and crash before Commit. Its successor must
// compute the same round, or it would take the stored round for another cluster's and halt the
// backup.
func (c *Chain) Round(shards int) (r format.Round, ok bool) {
	// Between attempts, only a round without a new cut can be due: the empty first round (see
	// Shipper.checkChain), or a round for maxRuns.
	if c.Attempt == 0 {
		return format.Round{After: c.Cut, Cut: c.Cut, Runs: c.Runs}, c.Rounds == 0 || len(c.Runs) >= maxRuns
	}
	done := 0
	for _, m := range c.Marks {
		if m.UpTo == c.Attempt && m.End == nil {
			done += len(m.Subs)
		}
	}
	r = format.Round{After: c.Cut, Cut: c.Attempt, Runs: c.Runs}
	if c.Cut != 0 && c.Thinned > c.Cut {
		r.Thinned = c.Thinned
	}
	return r, done == shards+1
}

// Commit records that the result of Round is in the store.
func (s *State) Commit(c *Chain, r format.Round) {
	for _, run := range r.Runs {
		c.Size += run.Size
		c.Bytes += run.Bytes
		c.Objects += int64(2*run.Parts + run.Packs)
	}
	c.Objects += 2
	c.Digest = r.Digest()
	c.Rounds++
	c.Runs = nil
	if r.Cut == c.Cut {
		return
	}
	if r.Thinned != 0 {
		s.addGap(control.BackupGap{After: c.Cut, Before: r.Thinned})
	}
	c.Stored = r.Cut
	c.Noted = false
	s.reach(c, r.Cut)
}

// reach ends the attempt that has taken a chain to a cut. A successor that has caught up becomes the current chain.
func (s *State) reach(c *Chain, cut hlc.Timestamp) {
	c.Originals = cut
	if c.Purged {
		c.Originals = c.Cut
	}
	c.Cut = cut
	c.Upload = Upload{Window: c.Window, Lead: c.Lead * 7 / 8}
	s.Latest = max(s.Latest, c.Stored)
	s.Lost = ""
	if len(s.Chains) > 1 && s.Chains[1].Cut != 0 && s.Chains[1].Cut >= s.Chains[0].Cut {
		s.Chains = s.Chains[1:]
	}
}

func (s *State) addGap(g control.BackupGap) {
	if n := len(s.Gaps); n > 0 && g.After <= s.Gaps[n-1].Before {
		s.Gaps[n-1].Before = max(s.Gaps[n-1].Before, g.Before)
		return
	}
	s.Gaps = append(s.Gaps[max(0, len(s.Gaps)+1-maxGaps):], g)
}

// Fail notes that a step has failed, and delays the next step. An error of kind errs.Stale, as
// after a shard move or a failover, is part of normal operation. The status shows such an error
// only after quietFailures.
func (c *Chain) Fail(err error, now hlc.Timestamp, interval time.Duration) {
	pause := min(minBackoff<<min(c.Failures, 16), maxBackoff, max(interval, time.Second))
	c.Failures++
	c.Retry = now + hlc.Timestamp(pause)
	if errs.KindOf(err) != errs.Stale || c.Failures > quietFailures {
		c.Error = err.Error()
		c.FailingSince = cmp.Or(c.FailingSince, now)
	}
}

// Abort ends an attempt because a worker has failed. late means that the worker could not capture
// the cut in time. Abort fails with errSuperseded if the attempt is over, or if its round is
// complete and so may already be in the store.
func (c *Chain) Abort(attempt hlc.Timestamp, shards int, late bool) error {
	if _, complete := c.Round(shards); attempt != c.Attempt || complete {
		return errSuperseded
	}
	c.Attempt = 0
	if late {
		c.Lead = min(2*c.lead(), maxLead)
	}
	return nil
}

// ShouldRenew reports whether to begin a new chain. stored is the bytes that a full backup would
// take now, before compression.
//
// A chain is renewed at the age Renew, if that is set. It is also renewed when two conditions hold.
// Most of the chain must be garbage, so that on average a byte is uploaded at most twice. And the
// chain must be half as old as Keep. An ended chain stays for Keep in any case, so earlier renewals
// would only pile up full backups.
//
// After a full backup that did not fit, the user has to ask for the next, which might fill the
// target again. After the user has cancelled a full backup, the age counts from the cancellation.
func (s *State) ShouldRenew(now hlc.Timestamp, stored int64) bool {
	if len(s.Chains) != 1 || s.Chains[0].Cut == 0 || s.Halted != "" {
		return false
	}
	c := s.Chains[0]
	age := time.Duration(now - hlc.Timestamp(c.ID))
	if s.GivenUp != nil {
		if s.GivenUp.NoRoom {
			return false
		}
		age = time.Duration(now - s.GivenUp.Ended)
	}
	return s.Renew > 0 && age >= s.Renew || s.Keep != retention.Forever && age >= s.Keep/2 && c.Size > 2*stored+minGarbage
}

// StartChain begins a full backup, in place of any full backup that is under way. The new ID
// exceeds all earlier IDs even if the clock has gone back, because readers and expiry order the
// chains by ID.
func (s *State) StartChain(now hlc.Timestamp) format.Chain {
	if s.hasSuccessor() && s.Chains[1].Cut == 0 {
		s.dropSuccessor(now)
	}
	now = max(now, hlc.Timestamp(s.Newest)+1)
	s.Newest = format.Chain(now)
	s.GivenUp = nil
	s.Chains = slices.DeleteFunc(s.Chains, func(c *Chain) bool { return c.Cut == 0 || c != s.Chains[0] })
	s.Chains = append(s.Chains, &Chain{ID: format.Chain(now)})
	return format.Chain(now)
}

// Abandon stops writing a chain and the chains before it, and makes sure that a later chain is
// under way; see errRewound (BS3).
func (s *State) Abandon(id format.Chain, now hlc.Timestamp) {
	if s.last() == id {
		s.StartChain(now)
	}
	s.Chains = slices.DeleteFunc(s.Chains, func(c *Chain) bool { return c.ID <= id })
}

// Replace gives up a chain that the store has lost, and begins a full backup unless a later chain
// is under way. State.Latest goes back, because the status must not promise the lost moments (BS6).
func (s *State) Replace(id format.Chain, problem string, now hlc.Timestamp) {
	if s.last() == id {
		s.StartChain(now)
	}
	s.Chains = slices.DeleteFunc(s.Chains, func(c *Chain) bool { return c.ID == id })
	s.Latest = s.Chains[0].Stored
	if s.Latest == 0 {
		s.Lost = problem
	}
}

// last returns the latest chain that is being written.
func (s *State) last() format.Chain { return s.Chains[len(s.Chains)-1].ID }

// damage returns what is known to be wrong with a chain, or "".
func (c *Chain) damage() string {
	return cmp.Or(c.Damage, c.Check.Damage, c.DecryptedDamage, c.Corrupt)
}

// recordDamage stores the result of a check. A check with the key replaces the results of all earlier checks. A check
// without the key leaves DecryptedDamage as it is.
func (c *Chain) recordDamage(d control.BackupDamage) {
	c.Check.Damage = ""
	c.Damage = d.Problem
	if d.Decrypted {
		c.DecryptedDamage = d.Problem
	}
}

// mayExpire reports whether the earlier chains may be deleted (BS5). While the current chain is
// incomplete or damaged, an earlier chain may be the only usable backup, however old it is.
func (s *State) mayExpire() bool {
	c := s.Chains[0]
	return c.Cut != 0 && c.damage() == "" && c.Check.Error == "" && s.Halted == ""
}

// Chain returns a chain that is being written, or nil. s may be nil.
func (s *State) Chain(id format.Chain) *Chain {
	for i := 0; s != nil && i < len(s.Chains); i++ {
		if s.Chains[i].ID == id {
			return s.Chains[i]
		}
	}
	return nil
}

// Status returns what dfs backup status shows. nodes are those of the cluster, and stored is as for ShouldRenew.
func (s *State) Status(now hlc.Timestamp, nodes []ids.NodeID, stored int64) *control.Backup {
	b := &control.Backup{
		BackupSettings: s.BackupSettings, Created: s.Created, Latest: s.Latest,
		Age: max(0, time.Duration(now-max(s.Latest, s.Created))), ExpireError: s.ExpireError,
		Damaged: s.Lost != "", Damage: s.Lost, GivenUp: s.GivenUp,
	}
	for _, l := range s.Leftovers {
		b.ExpireError = cmp.Or(b.ExpireError, l.Error)
	}
	for _, c := range s.Chains {
		var pending int64
		for _, run := range c.Runs {
			pending += run.Size
		}
		if c.Cut == 0 {
			b.Full = &control.BackupProgress{Began: hlc.Timestamp(c.ID), Copied: c.Size + pending}
			b.Full.Total = max(stored, b.Full.Copied)
		} else if b.Chain == 0 {
			b.Chain = hlc.Timestamp(c.ID)
			b.Rounds = c.Rounds
			b.Bytes = c.Bytes
			b.Pending = pending
			if c.Cut > s.Latest {
				b.Unchanged = c.Cut
				b.Age = max(0, time.Duration(now-c.Cut))
			}
			b.NeedsOldKey = c.ID < s.Rekeyed
			b.Checked = c.Check.status(s.Skipped)
			b.Damage = c.damage()
			b.Damaged = b.Damage != ""
		}
		if b.Error == "" {
			b.Error = c.Error
			b.FailingSince = c.FailingSince
		}
	}
	if s.Halted != "" {
		b.Error = s.Halted
		b.Halted = true
	}
	for _, node := range nodes {
		if problem := s.Access[node]; problem != "" {
			b.Blocked = append(b.Blocked, control.BackupAccess{Node: node, Error: problem})
		}
	}
	for _, g := range s.Gaps {
		if time.Duration(now-g.Before) < s.Keep {
			b.Gaps = append(b.Gaps, g)
		}
	}
	return b
}
