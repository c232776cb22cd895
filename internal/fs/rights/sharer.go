package rights

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fs/recall"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
	"dfs/shards/router"
)

// An Observer keeps the buffers and the kernel of a mount within the mount's rights. Calls may
// block, and may overlap. The Sharer repeats a call that fails.
type Observer struct {
	// Drain returns once the shard has ordered all writes to a file that have returned to programs.
	Drain func(ids.Ino) error
	// Refresh returns once the kernel has the current size of a file, and no older page. truncated says
	// that the recall comes from AfterTruncate.
	Refresh func(ino ids.Ino, truncated bool) error
	// DropPages drops the kernel's pages of a file. It must work while all groups are down, because
	// the Sharer calls it when the mount is cut off and cannot renew its term.
	DropPages func(ids.Ino)
	// ExpireAttrs drops the cached attributes of the files in some directories, before the mount
	// gives up namespace.UsesFile there. Another mount may then buffer writes, and no replica would
	// report the new sizes. ExpireAttrs must not block.
	ExpireAttrs func(homes []ids.Ino)
}

// Config configures a Sharer. All fields but Disabled and Scheduler are required.
type Config struct {
	Router *router.Router
	Self   namespace.Holder // with the incarnation of Router
	// Disabled keeps the mount from taking rights. The mount still recalls those of other mounts.
	Disabled  bool
	Monotonic func() time.Duration // see package recall
	Logger    *slog.Logger
	Scheduler *tasks.Scheduler // nil for the Go runtime

	// IsQueued reports whether the creation of a file is queued, so that the namespace does not know
	// the file. It must not block or call the Sharer.
	IsQueued func(ids.Ino) bool
	// AwaitCreated returns once IsQueued is false.
	AwaitCreated func(context.Context, ids.Ino) error
	// FilesAhead is prefetch.Prefetcher.FilesAhead. It must not block or call the Sharer.
	FilesAhead func(home ids.Ino, limit int, covered func(dir ids.Ino) bool) []namespace.FileRef
}

// Stats counts the recalls of rights.
type Stats struct {
	Recalls     uint64 // recalls that this mount has answered
	Revocations uint64 // waits of this mount for a holder that did not answer
}

// A Sharer has the rights of one mount to the contents of files. It is safe for concurrent use.
//
// The calls of programs only read the Sharer's state and queue requests. One background job,
// exchange, talks to the namespace. The job has one namespace.Share in flight at a time, which
// carries the mount's requests, answers and returns. So a grant and a return never overtake each
// other. Otherwise the result of a grant could arrive after the mount had returned the same right.
// The mount would then use a right that the namespace no longer records, and that no other mount
// would recall.
//
// The namespace's side is the row namespace.Sharing, which lists the recalls of and by this mount.
type Sharer struct {
	losses atomic.Uint64 // see Losses

	cfg    Config
	router *router.Router
	tasks  *tasks.Scheduler
	jobs   recall.Jobs

	mu       sync.Mutex // not held while blocking
	stats    Stats
	observer Observer
	changed  tasks.Signal
	dirs     map[ids.Ino]*dirRights
	dirty    map[ids.Ino]bool // directories in which the mount may have rights to give up
	readers  int              // handles that are open for reading
	mount    int              // counts the calls of CloseAll

	requests []*request
	yields   []*yield
	waits    []*pendingRecall

	grants   uint64 // counts the grants; see Tenure
	seq      uint64
	joined   bool             // the namespace has the mount's Sharing; otherwise a Reset is due
	inFlight *namespace.Share // repeated until its outcome is known
	look     bool             // another mount may have changed the Sharing
	renew    bool             // the next exchange must be linearizable
	speak    bool             // the next exchange must be a Share, even if that is empty
	pausing  bool             // for the next Share

	// See late.go.
	shared   *router.Call  // the latest Share that has succeeded, or nil
	sharedAt hlc.Timestamp // of that Share
	issued   hlc.Timestamp // the highest AloneUntil that any write has got
	doubtful hlc.Timestamp // a write whose AloneUntil is no higher may be late

	term         recall.Term   // of the latest successful linearizable exchange
	promptAt     time.Duration // when the latest such exchange began that took less than renewAfter
	rounds       uint64        // how many exchanges have begun
	confirmed    uint64        // the number of the exchange that has set term
	failed       uint64        // the number of the latest exchange that has failed, with err
	err          error
	spokeAt      time.Duration   // when the latest Share began
	resetAt      time.Duration   // a Reset waits for the buffered writes until this time
	refusedUntil time.Duration   // the mount expects no rights before this time
	patience     recall.Patience // see namespace.Share.Stalled

	exchanger, renewer, monitor, sweeper, drainer recall.Job
}

// grantState is the mount's side of one namespace.Grant.
type grantState struct {
	recorded namespace.Rights // in the namespace
	usable   namespace.Rights // granted, and not recalled since
	used     time.Duration
	tenure   uint64 // Sharer.grants at the latest grant
}

// dirRights holds the rights to all files of a directory, and to single files there.
type dirRights struct {
	grantState
	files map[ids.Ino]*fileRights
	// Until sharedUntil, a writer asks only for rights to single files, because another mount has
	// recalled the privileges for the whole directory. Two mounts that take turns at writing a file
	// would otherwise take the whole directory from each other for each file.
	sharedUntil time.Duration
}

// fileRights is the state of a file that is open, or to which the mount has rights of its own.
type fileRights struct {
	grantState
	inherited namespace.Rights // from the directory, and not recorded yet; see splitLocked
	opens     int
	readers   int           // how many of the open handles can read
	cached    bool          // the kernel may have pages
	fetchedAt time.Duration // of the latest valid read; see Fetched
	fetchTook time.Duration
	askAfter  time.Duration // a writer does not ask for privileges again before this time
}

// A request is a namespace.FileRequest on its way.
type request struct {
	namespace.FileRequest
	state   requestState
	granted namespace.Rights       // the uses that become usable with the last answer
	waits   []namespace.FileRecall // the recalls that the request has caused
	err     error                  // why the callers should stop waiting
}

type requestState int

const (
	requestQueued requestState = iota
	requestSent
	requestWaiting // for the answers to its recalls
	requestDone
)

// askInterval is how often the writer of a shared file asks whether it may buffer again.
const askInterval = time.Second

// New returns a Sharer without any rights. The caller must pass the router's events to OnLeaseOp.
func New(cfg Config) *Sharer {
	s := &Sharer{
		cfg: cfg, router: cfg.Router, tasks: cfg.Scheduler,
		dirs: map[ids.Ino]*dirRights{}, dirty: map[ids.Ino]bool{}, look: true,
	}
	s.jobs = recall.Jobs{Mu: &s.mu, Router: cfg.Router, Scheduler: cfg.Scheduler}
	s.observer = Observer{
		Drain:       func(ids.Ino) error { return nil },
		Refresh:     func(ids.Ino, bool) error { return nil },
		DropPages:   func(ids.Ino) {},
		ExpireAttrs: func([]ids.Ino) {},
	}
	s.exchanger.Run = s.exchange
	s.renewer.Run = s.keepRenewed
	s.monitor.Run = s.watchRecalls
	s.drainer.Run = s.drainAll
	s.sweeper.Run = s.sweep
	return s
}

// Stats returns the current statistics.
func (s *Sharer) Stats() Stats {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stats
}

// OnLeaseOp must be called when another mount may have changed this mount's namespace.Sharing. It is how
// the mount hears of recalls. It does not block.
func (s *Sharer) OnLeaseOp() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.look = true
	s.jobs.StartLocked(&s.exchanger)
}

// Observe replaces the Observer.
func (s *Sharer) Observe(o Observer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.observer = o
	s.coverReadersLocked() // after a live upgrade
}

// Open records that a file has a handle, until the caller calls closed. The shard must have ordered
// the handle's writes by then, because a recall drains only the files that are open. reads says
// whether the handle can read. Open does not block.
func (s *Sharer) Open(f namespace.FileRef, reads bool) (closed func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	file := s.fileLocked(f)
	file.opens++
	if reads {
		file.readers++
		s.readers++
		s.jobs.StartLocked(&s.renewer)
	}
	mount := s.mount
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if mount != s.mount {
			return
		}
		file.opens--
		if reads {
			file.readers--
			s.readers--
		}
		s.pruneLocked(f)
	}
}

// Creator returns the value for namespace.Create.Sharer. The caller must pass the result of that
// operation to Created.
func (s *Sharer) Creator() uint32 { return s.cfg.Self.Incarnation }

// Created adopts the rights that the namespace has granted along with a new file. It does not block.
//
// This is the one grant that does not come with a Share, so a Share can overtake its result. Suppose
// that another mount finds the file and recalls the rights, and this mount answers before it has got
// the result. The other mount then goes on, and this mount must not begin to buffer. So the mount uses
// the rights only if it has made no Share since the grant, and has seen no recall of the file.
// Otherwise the next Share returns them.
func (s *Sharer) Created(result *namespace.CreateResult) {
	if result.Rights == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	f := namespace.FileRef{Home: result.Inode.Home, Ino: result.Ino}
	s.dirLocked(f.Home).recorded |= result.Rights.Marks()
	file := s.fileLocked(f)
	file.recorded |= result.Rights
	shared := s.seq != result.Seq || s.inFlight != nil || !s.joined
	recalled := slices.ContainsFunc(s.yields, func(y *yield) bool { return y.File == f })
	if shared || recalled {
		s.returnLocked(f.Home)
		return
	}
	s.grants++
	file.tenure = s.grants
	file.usable |= result.Rights
	file.used = s.cfg.Monotonic()
}

// CloseAll undoes all calls of Open. The kernel does not release the handles of a mount that ends.
func (s *Sharer) CloseAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mount++
	s.readers = 0
	for _, file := range s.allFilesLocked() {
		file.opens = 0
		file.readers = 0
	}
}

// Remaining returns for how much longer the mount has all of some rights to a file, or 0. It does not
// block.
func (s *Sharer) Remaining(f namespace.FileRef, rights namespace.Rights) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.useLocked(f, rights) {
		return 0
	}
	return s.termLocked()
}

// Tenure returns 0 unless the mount may buffer an open file. If two calls return the same nonzero
// number, no other mount has changed the file in between. Tenure does not block.
func (s *Sharer) Tenure(f namespace.FileRef) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.useLocked(f, namespace.MayBuffer) || s.termLocked() == 0 {
		return 0
	}
	return max(s.dirLocked(f.Home).tenure, s.fileLocked(f).tenure)
}

// Settle returns once a file's data shard has every write that had returned on another mount before
// the call (LE8). Without Settle, stat(2) would miss an append that the other mount is still
// buffering. current says that the caller has just made a linearizable read of the namespace.
//
// Settle submits an operation only if another mount may be buffering, and then waits like Cache.
func (s *Sharer) Settle(ctx index.Scope, f namespace.FileRef, current bool) error {
	if s.Remaining(f, namespace.UsesFile) > 0 {
		return nil
	}
	q := namespace.FileRequest{File: f, Uses: namespace.UsesFile}
	err := s.recallIfHeld(ctx, q, current)
	if _, local := s.router.Locate(ids.Namespace); err == nil && !current && !local {
		s.wantDir(ctx, q)
	}
	return err
}

// SettleAll is Settle for all files, and precedes a snapshot. It waits like Cache, but goes on without the writes
// of a mount that is still draining after namespace.MaxStall, or after namespace.SnapshotPatience during a stall.
func (s *Sharer) SettleAll(ctx index.Scope) error {
	return ctx.Wait(func(ctx context.Context) error { return s.request(ctx, namespace.DrainAll) })
}

// wantDir asks in the background for the uses of a directory in which nobody else writes. A program such
// as ls -l would otherwise read the remote namespace once for each file, even under a lease on the names.
func (s *Sharer) wantDir(ctx index.Scope, q namespace.FileRequest) {
	if namespace.OthersWriteIn(s.router.Applied(ctx, ids.Namespace), q.File.Home, s.cfg.Self.Node) {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.useLocked(q.File, q.Uses):
		s.renewLocked()
	case len(s.requests) == 0 && !s.isRefusedLocked():
		s.queueLocked(q)
	}
}

// Cache is Settle for a file that is open for reading, before the kernel gets its size or pages. From
// then on, a change by another mount returns only after Observer.Refresh (LE9).
//
// Cache waits while the namespace is unavailable, and for about namespace.RevokeAfter if a writer does
// not answer (LE10). It fails like router.Lane.Submit.
func (s *Sharer) Cache(ctx index.Scope, f namespace.FileRef) error {
	return s.need(ctx, namespace.Uses, namespace.FileRequest{File: f, Uses: namespace.Uses})
}

// BeforeChange is Settle before a change of the file. A write that has returned on another mount
// must be ordered before this change, or the older bytes would replace the newer bytes.
// BeforeChange also asks for privileges, but does not wait for them.
func (s *Sharer) BeforeChange(ctx index.Scope, f namespace.FileRef) error {
	q := namespace.FileRequest{File: f, Uses: namespace.UsesFile, Writes: true}
	s.mu.Lock()
	if s.useLocked(f, namespace.UsesFile) && !s.useLocked(f, namespace.MayBuffer) {
		if s.cfg.Monotonic() >= s.fileLocked(f).askAfter {
			s.queueLocked(q)
		}
	}
	s.mu.Unlock()
	return s.need(ctx, namespace.UsesFile, q)
}

// AfterChange must be called once a change is ordered. It returns when no other kernel has pages from
// before the change nor, if resized is set, the former size (LE9). It waits like Cache.
func (s *Sharer) AfterChange(ctx index.Scope, f namespace.FileRef, resized bool) error {
	q := namespace.FileRequest{File: f, Outdated: namespace.CachesPages, Writes: true}
	if resized {
		q.Outdated = namespace.Caches
	}
	return s.need(ctx, PrivilegeFor(resized), q)
}

// AfterTruncate is AfterChange for a change that may have made the file shorter.
func (s *Sharer) AfterTruncate(ctx index.Scope, f namespace.FileRef) error {
	return s.need(ctx, namespace.MayResize, namespace.FileRequest{File: f, Outdated: truncation, Writes: true})
}

// truncation is the set of rights that AfterTruncate recalls. No other recall names the size alone,
// so the holder can tell a truncation by this set. The holder drops its pages as for any recall of
// a cache, but may fetch the pages again without asking.
const truncation = namespace.CachesSize

// PrivilegeFor returns the privilege with which AfterChange has nothing to do.
func PrivilegeFor(resized bool) namespace.Rights {
	if resized {
		return namespace.MayResize
	}
	return namespace.MayOverwrite
}

// need makes the request q, unless the mount has rights that make the request unnecessary.
//
// A mount gets no rights if Config.Disabled is set, or while the namespace has banned the mount.
// Such a mount must still recall the rights of other mounts. Otherwise its reads would miss their
// buffered writes, and its writes would leave old pages in their kernels. So need then looks for a
// conflicting right on each call.
func (s *Sharer) need(ctx index.Scope, rights namespace.Rights, q namespace.FileRequest) error {
	s.mu.Lock()
	has := s.useLocked(q.File, rights)
	valid := has && s.termLocked() > 0
	refused := s.isRefusedLocked()
	s.mu.Unlock()
	if valid {
		return nil
	}
	if refused {
		return s.recallIfHeld(ctx, q, false)
	}
	return ctx.Wait(func(ctx context.Context) error {
		if has {
			still, err := s.confirm(ctx, q.File, rights)
			if still || err != nil {
				return err
			}
		}
		return s.request(ctx, q)
	})
}

// confirm renews a term that has ended, and reports whether the mount still has the rights.
func (s *Sharer) confirm(ctx context.Context, f namespace.FileRef, rights namespace.Rights) (bool, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	begun := s.rounds
	s.renewLocked()
	err := s.awaitLocked(ctx, func() bool { return s.confirmed > begun })
	return s.useLocked(f, rights), err
}

// recallIfHeld makes a request only if another mount has a conflicting right. Finding that out
// takes a read, which is cheaper than an operation. current is as for Settle.
func (s *Sharer) recallIfHeld(ctx index.Scope, q namespace.FileRequest, current bool) error {
	if !current {
		if err := s.router.PeekLatest(ctx, ids.Namespace); err != nil {
			return err
		}
	}
	newest := s.router.Applied(ctx, ids.Namespace)
	if !namespace.OthersHave(newest, q.File, q.Conflicts(), s.cfg.Self.Node) {
		return newest.Err()
	}
	return ctx.Wait(func(ctx context.Context) error { return s.request(ctx, q) })
}

// request queues a request, and waits for the answers to its recalls. If the wait fails, the
// request still goes on in the background.
func (s *Sharer) request(ctx context.Context, q namespace.FileRequest) error {
	if err := s.cfg.AwaitCreated(ctx, q.File.Ino); err != nil { // as in lease.Holder.Recall
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.queueLocked(q)
	if q.Uses == namespace.Uses && !s.isRefusedLocked() {
		s.askAheadLocked(q.File.Home)
	}
	err := s.awaitLocked(ctx, func() bool { return r.state == requestDone || r.err != nil })
	return cmp.Or(err, r.err)
}

// askAheadLocked is called when a reader has to ask for its rights in the directory home. It adds
// requests for the directories that are likely to follow. Otherwise grep -r would wait for an
// operation in each directory.
func (s *Sharer) askAheadLocked(home ids.Ino) {
	covered := func(dir ids.Ino) bool {
		return s.dirs[dir] != nil && s.dirs[dir].usable&namespace.Uses == namespace.Uses
	}
	for _, f := range s.cfg.FilesAhead(home, namespace.MaxFileRequests-len(s.requests), covered) {
		s.queueLocked(namespace.FileRequest{File: f, Uses: namespace.Uses})
	}
}

// queueLocked adds a request to the next Share.
func (s *Sharer) queueLocked(q namespace.FileRequest) *request {
	if q.Writes && q.Outdated == 0 {
		s.fileLocked(q.File).askAfter = s.cfg.Monotonic() + askInterval
	}
	for _, r := range s.requests {
		if r.state == requestQueued && r.FileRequest == q {
			return r
		}
	}
	r := &request{FileRequest: q}
	s.requests = append(s.requests, r)
	s.jobs.StartLocked(&s.exchanger)
	return r
}

// awaitLocked waits until the exchanges with the namespace have made done true, or until an
// exchange fails.
func (s *Sharer) awaitLocked(ctx context.Context, done func() bool) (err error) {
	failed := s.failed
	for err == nil && !done() {
		if err := s.router.Err(); err != nil {
			return err
		}
		if s.failed != failed {
			return s.err
		}
		next := s.changed.Next()
		tasks.Unlocked(&s.mu, func() { err = s.tasks.WaitEither(ctx, next, s.router.Done()) })
	}
	return err
}

func (s *Sharer) isRefusedLocked() bool {
	return s.cfg.Disabled || s.cfg.Monotonic() < s.refusedUntil
}

// useLocked reports whether all of the given rights to a file are usable, whether or not the term
// has ended. If so, it marks the rights as used, so that sweep keeps them.
func (s *Sharer) useLocked(f namespace.FileRef, rights namespace.Rights) bool {
	dir := s.dirs[f.Home]
	if dir == nil {
		return false
	}
	file := dir.files[f.Ino]
	if file == nil {
		file = new(fileRights)
	}
	usable := dir.usable | file.usable
	// A recall drains only the open files, so the mount must not buffer a change of a closed file.
	if file.opens == 0 {
		usable &^= namespace.MayBuffer
	}
	if rights&^usable != 0 {
		return false
	}
	dir.used = s.cfg.Monotonic()
	file.used = dir.used
	file.cached = file.cached || rights&namespace.CachesPages != 0
	return true
}

// safeTermLocked returns the term during which no other mount can have revoked the rights.
//
// A waiter revokes no earlier than RevokeAfter after its recall. A recall that this mount does not
// know yet was made after s.term began. A recall that the mount is still answering may be older, and
// its waiter's time is running. So renewals do not extend the term beyond the one that
// the mount had before it heard of that recall.
func (s *Sharer) safeTermLocked() recall.Term {
	term := s.term
	for _, y := range s.yields {
		term = term.Earlier(y.term)
	}
	return term
}

// termLocked returns the rest of the term, and starts a renewal in time.
func (s *Sharer) termLocked() time.Duration {
	if s.router.Err() != nil {
		return 0
	}
	now := s.cfg.Monotonic()
	left := s.safeTermLocked().Left(now)
	if left > 0 && s.term.Age(now) > renewAfter && !s.exchanger.IsRunningLocked() {
		s.renewLocked()
	}
	return left
}

func (s *Sharer) renewLocked() {
	s.renew = true
	s.jobs.StartLocked(&s.exchanger)
}

// dirLocked returns the state of a directory, and adds it if necessary.
func (s *Sharer) dirLocked(home ids.Ino) *dirRights {
	if s.dirs[home] == nil {
		s.dirs[home] = &dirRights{files: map[ids.Ino]*fileRights{}}
		s.jobs.StartLocked(&s.sweeper)
	}
	return s.dirs[home]
}

// fileLocked returns the state of a file, and adds it if necessary.
func (s *Sharer) fileLocked(f namespace.FileRef) *fileRights {
	dir := s.dirLocked(f.Home)
	if dir.files[f.Ino] == nil {
		dir.files[f.Ino] = new(fileRights)
	}
	return dir.files[f.Ino]
}

// pruneLocked forgets a file that is closed and has no rights of its own.
func (s *Sharer) pruneLocked(f namespace.FileRef) {
	files := s.dirs[f.Home].files
	if file := files[f.Ino]; file.opens == 0 && file.recorded|file.inherited == 0 {
		delete(files, f.Ino)
	}
}
