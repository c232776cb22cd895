package object

import (
	"cmp"
	"context"
	"slices"
	"time"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

// ask returns the response of the local replica, or else of any other. It fails with errs.Stale only
// if all ready members do.
func (s *Shard) ask(ctx context.Context, q *request, timeout time.Duration) ([]byte, error) {
	for fresh := false; ; fresh = true {
		response, err := s.replica.Load().serve(ctx, q)
		if kind := errs.KindOf(err); kind != errs.Busy && kind != errs.Stale {
			return response, err
		}
		members, err := s.candidates(ctx, fresh)
		if err != nil {
			return nil, err
		}
		lacking := 0
		for _, member := range members {
			response, err = s.callAcross(ctx, member, q, timeout)
			switch errs.KindOf(err) {
			case errs.Stale:
				lacking++
			case errs.WouldBlock:
				timeout = min(2*timeout, time.Hour)
			case errs.Busy, errs.Moved:
			default:
				return response, err
			}
			s.demote(member)
		}
		if fresh && lacking > 0 && lacking == len(members) {
			return nil, err
		}
		if fresh {
			if err := s.object.sched.Sleep(ctx, client.RetryInterval); err != nil {
				return nil, err
			}
		}
	}
}

// askMember returns the response of one member, or errs.Moved once it is no ready member.
func (s *Shard) askMember(ctx context.Context, member streams.MemberID, q *request) ([]byte, error) {
	for timeout := callTimeout; ; timeout = min(2*timeout, time.Hour) {
		response, err := s.callAcross(ctx, member, q, timeout)
		if kind := errs.KindOf(err); kind != errs.Busy && kind != errs.Moved && kind != errs.WouldBlock {
			return response, err
		}
		members, err := s.Members(ctx)
		if err == nil && !slices.Contains(members, member) {
			err = errs.New(errs.Moved, "%v is not a member of shard %d", member, s.index)
		}
		if err = cmp.Or(err, s.object.sched.Sleep(ctx, client.RetryInterval)); err != nil {
			return nil, err
		}
	}
}

// candidates returns the members to try, in order. Unless fresh is set, they may be out of date.
func (s *Shard) candidates(ctx context.Context, fresh bool) ([]streams.MemberID, error) {
	s.mu.Lock()
	members := s.members
	s.mu.Unlock()
	if !fresh && len(members) > 0 {
		return members, nil
	}
	members, err := s.Members(ctx)
	if len(members) > 0 { // spread the callers
		first := s.object.sched.Random() % uint64(len(members))
		members = slices.Concat(members[first:], members[:first])
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.members = members
	return members, err
}

// demote makes a member the last to try.
func (s *Shard) demote(member streams.MemberID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.Index(s.members, member); i >= 0 {
		s.members = slices.Concat(s.members[:i], s.members[i+1:], s.members[i:i+1])
	}
}

// callAcross is call across sessions. What the member has shown becomes a cause of this program's
// later updates.
func (s *Shard) callAcross(
	ctx context.Context, member streams.MemberID, q *request, timeout time.Duration,
) (response []byte, err error) {
	err = s.object.node.client.Do(ctx, func(c session.Session) (err error) {
		if response, err = s.call(ctx, c, member, q, timeout); err == nil && q.verb != verbReplies {
			_, err = c.Head(ctx, s.id, 0)
		}
		return err
	})
	return response, err
}

// call sends a request to a member, and fetches all of the response. It fails with errs.WouldBlock if
// a part takes longer than timeout.
func (s *Shard) call(
	ctx context.Context, c session.Session, member streams.MemberID, q *request, timeout time.Duration,
) ([]byte, error) {
	once := func(q request) ([]byte, error) {
		limited, cancel := s.limit(ctx, c, member, &q, timeout)
		defer cancel()
		q.stream = s.id
		response, err := c.Call(limited, member, q.encode())
		if errs.KindOf(err) == errs.Interrupted && ctx.Err() == nil {
			err = errs.New(errs.WouldBlock, "member %v has not answered within %v", member, timeout)
		}
		return response, err
	}
	first, err := once(*q)
	if err != nil {
		return nil, err
	}
	d := codec.NewDecoder(first)
	sections := d.Uvarint()
	handle := d.Uvarint()
	response := slices.Clip(d.Take(d.Len()))
	if !d.Done() {
		return nil, errs.New(errs.Corrupt, "malformed response from member %v", member)
	}
	for i := uint64(1); i < sections; i++ {
		section, err := once(request{verb: verbFetch, handle: handle, section: i})
		if err != nil {
			return nil, err
		}
		response = append(response, section...)
	}
	return response, nil
}

// limit returns a context that ends after a timeout. That of a query lasts while the member confirms
// that it is running, because another member would take as long, and keep its updates waiting too.
func (s *Shard) limit(
	ctx context.Context, c session.Session, member streams.MemberID, q *request, timeout time.Duration,
) (context.Context, context.CancelFunc) {
	sched := s.object.sched
	if !q.verb.isQuery() {
		return sched.WithTimeout(ctx, timeout)
	}
	ctx, cancel := context.WithCancel(ctx)
	probe := &request{verb: verbRunning, handle: q.handle}
	group := tasks.Group{Scheduler: sched}
	group.Go(func() {
		defer cancel()
		for sched.Sleep(ctx, timeout*2/3) == nil {
			if _, err := s.call(ctx, c, member, probe, timeout/3); err != nil {
				_ = sched.Sleep(ctx, timeout/3) // the response may be on its way
				return
			}
		}
	})
	return ctx, func() {
		cancel()
		group.Wait()
	}
}
