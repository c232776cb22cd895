package rights

import (
	"context"
	"maps"
	"slices"
	"time"

	"dfs/internal/fs/recall"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
	"dfs/shards/router"
)

// exchange makes one round trip to the namespace. It submits a Share if the mount has anything to
// say, and otherwise reads the mount's Sharing.
func (s *Sharer) exchange(ctx context.Context) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer s.changed.Broadcast()
	if s.inFlight == nil {
		s.inFlight = s.nextShareLocked()
	}
	if s.inFlight == nil && !s.look && !s.renew {
		return nil
	}
	s.rounds++
	if s.inFlight != nil {
		err = s.shareLocked(ctx)
	} else {
		err = s.readLocked(ctx)
	}
	// errs.Unavailable fails no call. The calls wait until the group is back, or until a soft
	// mount's timeout fails an exchange with errs.IO.
	if err != nil && errs.KindOf(err) != errs.Unavailable {
		s.failed = s.rounds
		s.err = err
	}
	s.jobs.StartLocked(&s.exchanger) // the exchange may have left something to say
	return err
}

// nextShareLocked returns all that the mount has to say, or nil.
func (s *Sharer) nextShareLocked() *namespace.Share {
	if !s.joined && s.isDrainingLocked() && s.cfg.Monotonic() < s.resetAt {
		// The next Share is a Reset, which gives up all rights and lets the waiters go on. The
		// buffered writes get up to a term to arrive first.
		return nil
	}
	op := &namespace.Share{
		Holder:   s.cfg.Self,
		Seq:      s.seq + 1,
		Reset:    !s.joined,
		NoRights: s.cfg.Disabled,
		Pausing:  s.pausing,
		Stalled:  s.patience.Lasts(s.cfg.Monotonic()),
		Keep:     s.returnsLocked(),
	}
	for _, y := range s.yields {
		op.Draining = op.Draining || !y.done
		// The answer does not wait until all returns have been sent, which takes many exchanges if
		// thousands of files are open. That is safe, because the namespace keeps the rights to the
		// whole directory until the last open file has its own record. Until then, other mounts
		// find more rights than this mount uses, and repeat their recalls.
		if y.done && len(op.Answers) < namespace.MaxClaims {
			op.Answers = append(op.Answers, y.FileRecall)
		}
	}
	for _, w := range s.waits {
		if w.overdue && len(op.Overdue) < namespace.MaxClaims {
			op.Overdue = append(op.Overdue, w.FileRecall)
		}
	}
	for _, r := range s.requests {
		if r.state == requestQueued && len(op.Requests) < namespace.MaxFileRequests && len(s.waits) < namespace.MaxWaits {
			r.state = requestSent
			q := r.FileRequest
			if dir := s.dirs[q.File.Home]; q.Writes && dir != nil {
				q.OnlyFile = s.cfg.Monotonic() < dir.sharedUntil
			}
			op.Requests = append(op.Requests, q)
		}
	}
	if !s.speak && len(op.Keep)+len(op.Answers)+len(op.Requests) == 0 {
		return nil
	}
	s.speak = false
	s.pausing = false
	s.seq++
	return op
}

// returnsLocked returns the Share.Keep that gives up the rights on which nothing relies any more.
// Each element says which rights the mount keeps.
//
// A recalled right stays recorded until the Observer has done its part. Otherwise a third mount
// would find no conflict, and would read the file while the buffered writes are still on their way.
// The files of a directory come before the directory, so an open file is never without a record.
func (s *Sharer) returnsLocked() (keep []namespace.Grant) {
	busy := map[namespace.FileRef]namespace.Rights{}
	for _, y := range s.yields {
		if !y.done {
			busy[y.File] |= y.Rights
		}
	}
	for _, r := range s.requests {
		busy[r.File] |= r.granted
	}
	record := func(f namespace.FileRef, g *grantState, rights namespace.Rights) {
		if rights != g.recorded {
			g.recorded = rights
			keep = append(keep, namespace.Grant{File: f, Rights: rights})
		}
	}
	for _, home := range slices.Sorted(maps.Keys(s.dirty)) {
		dir := s.dirLocked(home)
		var marks namespace.Rights
		// Usually few of many files change. Only those files are sorted.
		var changing []ids.Ino
		for ino, file := range dir.files {
			if file.inherited != 0 || file.recorded&^file.usable != 0 || file.opens == 0 {
				changing = append(changing, ino)
			} else {
				marks |= file.recorded.Marks()
			}
		}
		slices.Sort(changing)
		for _, ino := range changing {
			if len(keep) == namespace.MaxClaims {
				return keep
			}
			f := namespace.FileRef{Home: home, Ino: ino}
			file := dir.files[ino]
			record(f, &file.grantState, (file.recorded|file.inherited)&(file.usable|busy[f]))
			file.inherited = 0
			marks |= file.recorded.Marks()
			s.pruneLocked(f)
		}
		if len(keep) == namespace.MaxClaims {
			return keep
		}
		record(namespace.FileRef{Home: home}, &dir.grantState, dir.usable|marks)
		delete(s.dirty, home)
	}
	return keep
}

// shareLocked submits s.inFlight, and adopts the result. errs.Busy means that the namespace no
// longer has the rights that the mount believes it has.
func (s *Sharer) shareLocked(ctx context.Context) (err error) {
	op := *s.inFlight
	began := s.cfg.Monotonic()
	s.spokeAt = began
	s.renew = false
	var result namespace.ShareResult
	var at hlc.Timestamp
	var call *router.Call
	var continues bool
	previous := s.shared
	tasks.Unlocked(&s.mu, func() {
		call, result, at, err = s.submit(ctx, op)
		continues = err == nil && previous != nil && call.Continues(previous)
	})
	if errs.KindOf(err) == errs.Busy {
		s.inFlight = nil
		s.pausing = s.pausing || op.Pausing
		s.startOverLocked()
		return nil
	}
	if err != nil {
		return err
	}
	s.inFlight = nil
	s.joined = true
	s.shared = call
	s.sharedAt = at
	if !continues {
		s.doubtful = s.issued
	}
	if result.Refused {
		s.refusedUntil = began + refusalTime
	}
	for _, r := range s.requests {
		if r.state == requestSent {
			s.onGrantLocked(r, result.Grants[0])
			result.Grants = result.Grants[1:]
			r.waits = slices.DeleteFunc(slices.Clone(result.Sharing.Waits), func(w namespace.FileRecall) bool {
				return w.At != at || w.File != r.File || w.Rights != r.Conflicts()
			})
		}
	}
	s.adoptLocked(&result.Sharing)
	s.confirmLocked(began)
	return nil
}

// refusalTime is for how long a mount that got no rights does not ask again.
const refusalTime = 5 * time.Second

func (s *Sharer) submit(
	ctx context.Context, op namespace.Share,
) (call *router.Call, result namespace.ShareResult, at hlc.Timestamp, err error) {
	s.expireAttrs(op.Keep)
	call, err = s.router.Leases().Submit(ctx, ids.Namespace, op.Encode(), nil, recall.Optional)
	if err != nil {
		return nil, result, 0, err
	}
	res, err := recall.Wait(ctx, call)
	if err != nil {
		return nil, result, 0, err
	}
	result, err = namespace.DecodeShareResult(res.Body)
	if err == nil && len(result.Grants) != len(op.Requests) {
		err = errs.New(errs.Corrupt, "%d grants for %d requests", len(result.Grants), len(op.Requests))
	}
	return call, result, res.Timestamp, err
}

// expireAttrs calls Observer.ExpireAttrs for the directories in which a Share gives up
// namespace.UsesFile. The call must precede the Share. Once the namespace has applied the Share,
// another mount may buffer an append without a recall, and stat(2) here would still show the cached
// size after that append has returned.
func (s *Sharer) expireAttrs(keep []namespace.Grant) {
	var homes []ids.Ino
	for _, g := range keep {
		if g.Rights&namespace.UsesFile == 0 {
			homes = append(homes, g.File.Home)
		}
	}
	s.mu.Lock()
	expire := s.observer.ExpireAttrs
	s.mu.Unlock()
	if len(homes) > 0 {
		expire(homes)
	}
}

// onGrantLocked records what a request has got. The namespace grants privileges, and rights to a
// whole directory, only if no other mount is in the way, so those rights are usable at once. A use
// of a single file becomes usable only when the writer has answered the recall (adoptLocked).
func (s *Sharer) onGrantLocked(r *request, g namespace.Grant) {
	r.state = requestWaiting
	if g.Rights == 0 {
		return
	}
	dir := s.dirLocked(r.File.Home)
	dir.used = s.cfg.Monotonic()
	s.grants++
	if g.File.Ino == 0 {
		dir.tenure = s.grants
		dir.recorded |= g.Rights
		dir.usable |= g.Rights
		return
	}
	dir.recorded |= g.Rights.Marks()
	file := s.fileLocked(r.File)
	file.used = dir.used
	file.tenure = s.grants
	file.recorded |= g.Rights
	file.usable |= g.Rights & namespace.Privileges
	r.granted = g.Rights & namespace.Uses
}

// readLocked reads the mount's Sharing. The read also subscribes the router to changes of that row.
func (s *Sharer) readLocked(ctx context.Context) (err error) {
	began := s.cfg.Monotonic()
	renews := s.renew
	s.renew = false
	s.look = false
	var sharing namespace.Sharing
	tasks.Unlocked(&s.mu, func() {
		err = index.Read(ctx, func(ctx index.Scope) error {
			if renews {
				if err := s.router.PeekLatest(ctx, ids.Namespace); err != nil {
					return err
				}
			}
			sharing = namespace.GetSharing(s.router.Applied(ctx, ids.Namespace), s.cfg.Self.Node)
			return nil
		})
	})
	switch {
	case err != nil:
		s.look = true
		s.renew = s.renew || renews
		return err
	case !s.joined:
		// Other mounts may be waiting for this mount's previous process, and a Reset lets them go
		// on. But after a live upgrade, the kernel still caches the files that were open. The mount
		// can refresh those files only once it has a Observer, so in that case Observe causes
		// the first Share.
		s.speak = s.speak || len(sharing.Recalls) > 0 && !slices.ContainsFunc(sharing.Recalls, sharing.PausedFor)
	case sharing.Incarnation != s.cfg.Self.Incarnation || sharing.Seq != s.seq || sharing.Revoked:
		// The rights seem to be lost, but the row may be an old copy. The result of a Share will
		// tell.
		s.speak = true
		return nil
	default:
		s.adoptLocked(&sharing)
	}
	if renews {
		s.confirmLocked(began)
	}
	return nil
}

// confirmLocked starts a term after a linearizable exchange. The caller must first adopt the
// recalls that the exchange has shown, because they limit the term; see safeTermLocked.
func (s *Sharer) confirmLocked(began time.Duration) {
	s.term = recall.TermFrom(began)
	s.confirmed = s.rounds
	if s.cfg.Monotonic()-began < renewAfter {
		s.promptAt = began
	}
}

// adoptLocked starts to answer the new recalls, and finishes the requests that have their answers.
func (s *Sharer) adoptLocked(sharing *namespace.Sharing) {
	s.adoptRecallsLocked(sharing.Recalls)
	s.adoptWaitsLocked(sharing.Waits)
	unanswered := func(w namespace.FileRecall) bool { return slices.Contains(sharing.Waits, w) }
	for _, r := range s.requests {
		if r.state == requestWaiting && !slices.ContainsFunc(r.waits, unanswered) {
			r.state = requestDone
			file := s.fileLocked(r.File)
			file.usable |= r.granted
			file.cached = file.cached || r.Uses&namespace.CachesPages != 0
		}
	}
	s.requests = slices.DeleteFunc(s.requests, func(r *request) bool { return r.state == requestDone })
	if len(s.yields)+len(s.waits) > 0 {
		s.jobs.StartLocked(&s.monitor)
	}
}

// hasRightsLocked reports whether the namespace had recorded any right of the mount.
func (s *Sharer) hasRightsLocked() bool {
	for _, dir := range s.dirs {
		if dir.recorded != 0 { // the directory has a mark for each right to one of its files
			return true
		}
	}
	return false
}

// startOverLocked gives up all rights, because the namespace has revoked or forgotten them, or has
// banned the mount. The next Share is a Reset, and asks again for what the open files need.
func (s *Sharer) startOverLocked() {
	// A client that unmounts returns its rights before the namespace forgets the client. That
	// deserves no warning.
	if s.hasRightsLocked() {
		s.cfg.Logger.Warn("this mount has lost its rights to cache and buffer files, " +
			"probably because it was slow to answer")
	}
	s.joined = false
	s.losses.Add(1)
	s.doubtful = s.issued
	s.speak = true
	s.waits = nil
	for _, r := range s.requests {
		*r = request{FileRequest: r.FileRequest}
	}
	s.yieldPrivilegesLocked()
	for _, file := range s.allFilesLocked() {
		file.grantState = grantState{}
		file.inherited = 0
		file.fetchTook = 0
	}
	s.dropPagesLocked()
	for _, dir := range s.dirs {
		dir.grantState = grantState{}
	}
	s.resetAt = s.cfg.Monotonic() + namespace.LeaseTerm
	s.jobs.StartLocked(&s.monitor)
	s.coverReadersLocked()
}
