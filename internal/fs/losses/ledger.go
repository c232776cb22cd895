package losses

import (
	"cmp"
	"log/slog"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/lograte"
	"dfs/internal/leaf/tasks"
)

// Config configures a Ledger. Checkpoint, SinceBoot, LastProcess and Time are required.
type Config struct {
	// File passes the Ledger's state to the next Ledger of the mount point. If File is nil, nothing is passed on.
	File File
	// Saved is what File contains now, or nil if there is no File. A new File must contain EmptyJournal. Contents
	// that are empty or damaged count as a loss that affects everybody.
	Saved []byte
	// Boot identifies one run of the kernel. What was saved with another Boot is ignored.
	Boot string
	// PIDNamespace identifies the namespace of the process and session IDs.
	PIDNamespace string

	// Checkpoint returns a function that reports whether all that the mount had submitted or queued before
	// Checkpoint is durable. Neither function may block. isDurable may call WriteFailed, and must have
	// done so for the failed writes when it returns true.
	Checkpoint func() (isDurable func() bool)
	// SinceBoot is the clock of Process.Started.
	SinceBoot func() time.Duration
	// LastProcess returns the ID of the process that has started last. It orders the processes within one tick of
	// StartedPrecision.
	LastProcess func() uint32
	// Time is the clock of Summary.Latest.
	Time func() time.Time

	Logger    *slog.Logger     // may be nil
	Scheduler *tasks.Scheduler // nil for the Go runtime
}

// A Caller is the thread behind a call.
type Caller interface {
	// ThreadID returns the ID of the thread, or 0 if the mount cannot see it.
	ThreadID() uint32
	// User returns the effective user ID.
	User() uint32
	// Session returns the session ID; see getsid(2). It must be cheap.
	Session() (id uint32, ok bool)
	// Lineage returns the caller's process and then its ancestors, or nil if they cannot all be seen.
	Lineage() []Process
	// Watch returns a function that reports whether a running process has since been killed, or has exited with a
	// status other than 0. That function must not block. Watch returns nil if the kernel cannot tell.
	Watch(process uint32) (failed func() bool)
}

// A Process describes one process; see proc_pid_stat(5).
type Process struct {
	ID      uint32
	Session uint32
	Started time.Duration // since boot; it may be rounded down by up to StartedPrecision
	Program string        // the name of its executable, which may be cut short

	// LoginUser is the user who has logged in, as by ssh or cron, or NoLogin; see pam_loginuid(8). Caller.Lineage need
	// not set it for the ancestors.
	LoginUser uint32
}

// NoLogin is the Process.LoginUser of a service, and of any process on a kernel without auditing.
const NoLogin = math.MaxUint32

func (p Process) is(other Process) bool { return p.ID == other.ID && p.Started == other.Started }

// StartedPrecision is the clock tick in which the kernel reports when a process has started.
const StartedPrecision = 10 * time.Millisecond

// Summary describes the losses of a mount point since the machine has started.
type Summary struct {
	Count  uint64    // losses
	Latest time.Time // when the mount noticed the latest loss
	Cause  string    // of the latest loss, for people
	Errors uint64    // calls that have failed because of a loss
}

// A Ledger knows the unconfirmed changes and the losses of one mount point. It is safe for concurrent use. Its methods
// block only for Config.File and for the methods of a Caller.
type Ledger struct {
	cfg Config

	sweepMu sync.Mutex  // serializes Sweep and Synced; may be held around mu
	waiting *checkpoint // from an earlier Sweep, or nil

	mu          sync.Mutex
	closed      bool
	journal     journal
	state       state
	unconfirmed unconfirmed
	jobs        map[uint32]*Job // by session; see JobOf
	refusals    refusals
	series      pageSeries

	mappings         set[any] // the handles between BeginMapping and EndMapping
	inheritsMappings bool     // the previous mount may have had mappings; see ResolveMappings
}

// state is what a Ledger knows about losses, and passes to the next Ledger.
type state struct {
	Boot, PIDNamespace string
	Summary            Summary
	Losses             []*loss
	Places             places
	MayBeMapped        bool `cbor:",omitempty"` // see mappings.go; release 0.2.0 ignores it
}

// New returns a Ledger. If the previous Ledger had unconfirmed changes, New records and logs their loss.
func New(cfg Config) *Ledger {
	cfg.Logger = lograte.Limit(cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)))
	l := &Ledger{cfg: cfg, journal: journal{file: cfg.File, log: cfg.Logger}, jobs: map[uint32]*Job{}}
	l.series = pageSeries{}
	l.mappings = set[any]{}
	l.unconfirmed.init()

	saved, left := decodeJournal(cfg.Saved, cfg.Boot)
	if saved.Boot != "" && saved.PIDNamespace != cfg.PIDNamespace { // the saved IDs mean other processes here
		for _, lost := range saved.Losses {
			lost.Everybody = true
		}
		left.Everybody = !left.isEmpty()
	}
	l.state = saved
	l.state.Boot = cfg.Boot
	l.state.PIDNamespace = cfg.PIDNamespace
	if !left.isEmpty() {
		l.addCrashLocked(left)
		l.state.MayBeMapped = false // that loss stops the removals too
	}
	l.inheritsMappings = l.state.MayBeMapped
	l.saveLocked()
	return l
}

// addCrashLocked records the loss of the changes that an earlier mount has left unconfirmed.
func (l *Ledger) addCrashLocked(left note) {
	l.state.add(&loss{
		Noticed: l.cfg.SinceBoot(), Since: left.Since, Sessions: setOf(left.Sessions...), Everybody: left.Everybody,
		StopsRemovals: true,
	})
	l.state.Places.add(left, errs.IO)
	cause := "the mount ended before its last changes were durable"
	if left.Everywhere {
		cause = "the mount ended, and cannot tell which of its changes have survived"
	}
	l.reportLocked(cause, left)
}

const advice = "check the last changes through this mount, and repeat the work that is missing"

// reportLocked counts and logs a new loss.
func (l *Ledger) reportLocked(cause string, lost note) {
	summary := &l.state.Summary
	summary.Count++
	summary.Latest = l.cfg.Time()
	summary.Cause = cause
	l.refusals.forgetAdmitted()
	l.cfg.Logger.Warn("calls that had returned may be lost; their jobs get an error if they are known, and so does each job's next removal",
		"cause", cause, "sessions", lost.Sessions, "inodes", len(lost.Inodes), "hint", advice)
}

// WriteFailed records that a write to a file has failed after it had returned. job has made the write, and may be nil
// if that is not known.
//
// The caller must call reported if a later write or fsync of the file returns the error to a Caller in the job's session.
// The loss then gives no further error to that Caller and its ancestors, under the Caller's user ID. Other programs still
// get one for a Removal, because the rest of a pipeline does not hear of the writer's error. The syncs of the directories
// above the file still fail too. reported blocks like Admit.
func (l *Ledger) WriteFailed(job *Job, file ids.Ino, kind errs.Kind) (reported func(Caller)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return func(Caller) {}
	}
	lost := job.lossOfWrite(l.cfg.SinceBoot())
	l.addFailedWriteLocked(lost, job, file, kind)
	return func(c Caller) {
		lineage := c.Lineage()
		user := c.User()
		l.mu.Lock()
		defer l.mu.Unlock()
		l.state.retractFailedWrite(lost, lineage, user, l.nextCommand(l.cfg.SinceBoot()))
		if lost.OnlyRemovals {
			l.refusals.excuse(processKeyOf(lineage, user), lost)
		}
		l.saveLocked()
	}
}

// PageOutFailed is WriteFailed for a page that a job has changed through a mapping. opener is the process that has
// opened the file, or 0 if that is not known.
//
// The pages of one opener's files that fail without a long pause are a series. The failures of a file's further pages
// in a series count as the same loss, until any call has got an error for that loss, or any directory has been synced.
//
// Only the first loss of a series stops the removals of other jobs. Otherwise nobody could make space while a program
// keeps storing into its files on a full disk (LO4).
func (l *Ledger) PageOutFailed(job *Job, opener uint32, file ids.Ino, kind errs.Kind) {
	l.mu.Lock()
	defer l.mu.Unlock()
	page := job.lossOfPage(l.cfg.SinceBoot(), kind)
	page.mapped = file
	begins := l.series.add(seriesKey{opener, job.Session(), kind}, page.Noticed)
	page.StopsRemovals = begins
	isSame := func(lost *loss) bool {
		return lost.mapped == file && len(lost.Told) == 0 && maps.Equal(lost.Sessions, page.Sessions)
	}
	_, noSyncYet := l.state.Places.Changed[file]
	if l.closed || !begins && noSyncYet && slices.ContainsFunc(l.state.Losses, isSame) {
		return
	}
	l.addFailedWriteLocked(page, job, file, kind)
}

// pageSeries has the time of the latest failure in each series of failed pages.
type pageSeries map[seriesKey]time.Duration

type seriesKey struct {
	opener, session uint32
	kind            errs.Kind
}

// seriesPause is the time without a failure that ends a series.
const seriesPause = time.Minute

// add records a failure, and reports whether it begins a series.
func (s pageSeries) add(key seriesKey, now time.Duration) (begins bool) {
	latest, known := s[key]
	if !known && len(s) >= maxCached {
		clear(s)
	}
	s[key] = now
	return !known || now-latest >= seriesPause
}

// noteOfWrite returns the note for a failed write. Of the job's sessions, it has only the writer's own.
func noteOfWrite(job *Job, file ids.Ino) note {
	if !job.isKnown() {
		return note{Inodes: []ids.Ino{file}, Everybody: true}
	}
	return note{Inodes: []ids.Ino{file}, Sessions: job.sessions[:1]}
}

func (l *Ledger) addFailedWriteLocked(lost *loss, job *Job, file ids.Ino, kind errs.Kind) {
	failed := noteOfWrite(job, file)
	l.state.add(lost)
	l.state.Places.add(failed, kind)
	l.reportLocked("a write failed after it had returned: "+kind.Error(), failed)
	l.saveLocked()
}

// Now returns the time for Removal.Created.
func (l *Ledger) Now() time.Duration { return l.cfg.SinceBoot() }

// Summary describes the losses so far.
func (l *Ledger) Summary() Summary {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.state.Summary
}

// Close leaves Config.File to the next Ledger, which reports the changes that are still unconfirmed. If rewound is set,
// the cluster has lost even durable changes, so the next Ledger reports a loss to everybody. Close is idempotent.
func (l *Ledger) Close(rewound bool) {
	l.Sweep()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sweepMappingsLocked()
	if l.settleAllLocked() {
		l.saveLocked()
	}
	if rewound {
		l.appendLocked(note{Everybody: true, Everywhere: true})
	}
	l.closed = true
	l.journal.file = nil
}

// saveLocked replaces the whole journal.
func (l *Ledger) saveLocked() { l.journal.write(&l.state, l.unconfirmed.note()) }

// appendLocked adds a note to the journal.
func (l *Ledger) appendLocked(n note) {
	if l.journal.broken {
		l.saveLocked()
	}
	l.journal.append(n)
}

// A set is a map whose values are all true.
type set[T comparable] map[T]bool

func setOf[T comparable](members ...T) set[T] {
	s := set[T]{}
	for _, m := range members {
		s[m] = true
	}
	return s
}

// union returns a new set, and leaves its arguments alone.
func union[T comparable](a, b set[T]) set[T] {
	both := set[T]{}
	maps.Copy(both, a)
	maps.Copy(both, b)
	return both
}

// maxTold limits each set of those who have got an error. A set that grows beyond it starts empty again, so that some
// get the error twice.
const maxTold = 4096

// tell adds a key to a map of those who have got an error, unless the map has it. It reports whether the key is new.
func tell[K comparable, V any](told *map[K]V, key K, value V) bool {
	if _, ok := (*told)[key]; ok {
		return false
	}
	if *told == nil || len(*told) >= maxTold {
		*told = map[K]V{}
	}
	(*told)[key] = value
	return true
}
