package clients

import (
	"context"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/registry"
)

// MaxMounted is the maximum number of mounted clients. Operations that list the members have room
// for these and all nodes.
const MaxMounted = 1000

// maxMountedForTenants leaves room for the managers that revoke tenants, and for administrators.
const maxMountedForTenants = MaxMounted - 10

// checkKey fails with errs.AccessDenied unless r is a valid client, and has sent h. r may be
// nil.
func (r *record) checkKey(h *clientlink.Hello) error {
	switch {
	case r == nil || r.Key != keyHash(h.Key):
		return withTokenHint(errs.New(errs.AccessDenied, "the cluster does not know this client"))
	case r.Revoked:
		return withTokenHint(errs.New(errs.AccessDenied, "client %d was revoked", r.ID.ClientNumber()))
	case r.Grant.IsProgram() != (h.Action == clientlink.Call):
		return errOtherKind(h.Action == clientlink.Call)
	}
	return nil
}

// checkMount fails unless the sender of h is the mount with the given incarnation, and that has not
// ended (CN2). r may be nil.
func (l *roll) checkMount(r *record, h *clientlink.Hello, incarnation uint32) error {
	if err := r.checkKey(h); err != nil {
		return err
	}
	if r.Incarnation != incarnation || r.State == control.ClientUnmounted || l.fenced[r.ID] >= r.mount() {
		return r.errEnded()
	}
	return nil
}

func (r *record) errEnded() error {
	return errs.New(errs.Fenced, "the cluster has ended this mount of client %d", r.ID.ClientNumber())
}

// checkVacant fails with errs.Busy if another process may be serving a mount of the client (CN3).
// The sender of h holds the lock of its data directory, so the last mount from there has ended.
func (r *record) checkVacant(h *clientlink.Hello) error {
	if !r.live() || r.Directory == h.Directory && r.Incarnation == h.Incarnation {
		return nil
	}
	err := errs.New(errs.Busy, "client %d is already mounted at %s, since %s", r.ID.ClientNumber(), r.Name,
		r.Since.Format(time.RFC3339))
	return hint.Add(err, "each mount needs its own token: dfs token create --client")
}

// update changes the record of an existing client. It writes nothing if fn fails or changes
// nothing.
func (s *Server) update(ctx context.Context, id ids.NodeID, fn func(r *record) error) error {
	return registry.Update(ctx, s.cfg.Registry, recordKey(id), func(r *record) (*record, error) {
		if r == nil {
			return nil, hint.Add(errs.New(errs.NotFound, "there is no client %d", id.ClientNumber()), "dfs client list")
		}
		return r, fn(r)
	})
}

// link authenticates a further connection of a mount.
func (s *Server) link(ctx context.Context, h *clientlink.Hello) (*record, error) {
	if l := s.roll(); l.checkMount(l.records[h.Client], h, h.Incarnation) == nil {
		return l.records[h.Client], nil
	}
	if _, err := s.cfg.Registry.Refresh(ctx); err != nil { // a refusal is final, so it must be current
		return nil, err
	}
	l := s.roll()
	return l.records[h.Client], l.checkMount(l.records[h.Client], h, h.Incarnation)
}

// mount starts a new incarnation of a client, with this node as its home. A new mount releases
// the locks of the earlier ones itself.
func (s *Server) mount(ctx context.Context, h *clientlink.Hello, address string) (started *record, err error) {
	if _, err := s.cfg.Registry.Refresh(ctx); err != nil {
		return nil, err
	}
	previous := s.roll().records[h.Client]
	if err := previous.checkKey(h); err != nil {
		return nil, err
	}
	if previous.Nonce == h.Nonce && previous.State != control.ClientUnmounted { // the Welcome was lost
		return previous, s.attach(ctx, h, previous.Incarnation, address)
	}
	if err := previous.checkVacant(h); err != nil {
		return nil, err
	}
	limit := MaxMounted
	if previous.Grant.IsTenant() {
		limit = maxMountedForTenants
	}
	if !previous.live() && len(s.roll().members) >= limit {
		return nil, errs.New(errs.TooLarge, "%d clients are mounted, which is the maximum", limit)
	}
	if err := s.charge(payer{client: h.Client}, requestCost); err != nil {
		return nil, err
	}
	err = s.update(ctx, h.Client, func(r *record) error {
		if r.Incarnation != previous.Incarnation || r.Revoked || r.checkVacant(h) != nil {
			return errs.New(errs.Unavailable, "the record of the client changed during the mount")
		}
		if h.Keep != 0 && (h.Keep != r.mount() || s.roll().checkMount(r, h, r.Incarnation) != nil) {
			return r.errEnded()
		}
		r.Incarnation++
		r.Kept = h.Keep
		r.Directory = h.Directory
		r.Nonce = h.Nonce
		r.Name = h.Name
		r.Build = h.Build
		r.Address = address
		r.State = ""
		r.enter(control.ClientMounted, s.cfg.Self, s.cfg.Clock())
		started = r
		return nil
	})
	return started, err
}

// attach makes this node the home of a mount, which may have expired.
func (s *Server) attach(ctx context.Context, h *clientlink.Hello, incarnation uint32, address string) error {
	if err := s.charge(payer{client: h.Client}, requestCost); err != nil {
		return err
	}
	return s.update(ctx, h.Client, func(r *record) error {
		r.Address = address
		err := s.roll().checkMount(r, h, incarnation)
		r.enter(control.ClientMounted, s.cfg.Self, s.cfg.Clock())
		return err
	})
}

// Reserve restores what the groups remember of a client, and a forced recovery may have taken from the registry.
// No later mount gets the client's ID with an incarnation that the groups know. If the registry has forgotten the
// client or its last mount, Reserve ends that mount and releases its locks.
//
// The caller must serve no client before it has passed all clients to Reserve, in the order of their IDs.
func (s *Server) Reserve(ctx context.Context, id ids.NodeID, known group.Sender) error {
	if _, err := s.cfg.Registry.Refresh(ctx); err != nil {
		return err
	}
	r := s.roll().records[id]
	if r == nil && id < s.LastID() { // its record was deleted on purpose
		return nil
	}
	last := max(known.Incarnation, known.Fenced)
	if r == nil || r.Incarnation < last {
		if err := s.cfg.Backend.ReleaseLocks(ctx, id, last); err != nil {
			return err
		}
	}
	if r == nil {
		return s.ReserveIDs(ctx, id)
	}
	err := s.update(ctx, id, func(r *record) error {
		if r.Incarnation < last {
			r.Incarnation = last
			r.Kept = 0
			r.enter(control.ClientUnmounted, 0, s.cfg.Clock())
		}
		return nil
	})
	if err != nil {
		return err
	}
	return registry.Fences{Client: s.cfg.Registry}.Raise(ctx, group.Fence{Origin: id, Mount: known.Fenced})
}

// detach ends a mount at its own request.
func (s *Server) detach(ctx context.Context, id ids.NodeID, incarnation uint32) error {
	if err := s.charge(payer{client: id}, requestCost); err != nil {
		return err
	}
	if err := s.cfg.Backend.ReleaseLocks(ctx, id, incarnation); err != nil {
		return err
	}
	return s.update(ctx, id, func(r *record) error {
		if r.Incarnation == incarnation && !r.Revoked {
			r.enter(control.ClientUnmounted, 0, s.cfg.Clock())
		}
		return nil
	})
}

// expire records that a client has been silent for a lease, unless it has attached since the record
// seen was read.
func (s *Server) expire(ctx context.Context, seen *record) error {
	return s.update(ctx, seen.ID, func(r *record) error {
		if r.live() && r.Since.Equal(seen.Since) && r.Home == seen.Home {
			s.cfg.Logger.Warn("a client is silent; its locks may be revoked",
				"client", r.ID.ClientNumber(), "name", r.Name)
			r.enter(control.ClientExpired, 0, s.cfg.Clock())
		}
		return nil
	})
}

// Revoke permanently ends a client's access. When it returns, the client is fenced and its
// locks are released. If it fails halfway, the leader completes it. It fails
// with errs.NotFound for an unknown client.
func (s *Server) Revoke(ctx context.Context, id ids.NodeID) error {
	var revoked *record
	err := s.update(ctx, id, func(r *record) error {
		if !r.Revoked {
			r.Revoked = true
			r.Since = s.cfg.Clock().UTC()
		}
		revoked = r
		return nil
	})
	if err != nil || revoked.Incarnation == 0 {
		return err
	}
	if err := s.cfg.Backend.Fence(ctx, id, revoked.Incarnation); err != nil {
		return err
	}
	if err := s.cfg.Backend.ReleaseLocks(ctx, id, revoked.Incarnation); err != nil {
		return err
	}
	return s.update(ctx, id, func(r *record) error {
		r.enter(control.ClientUnmounted, 0, r.Since)
		return nil
	})
}

// forget deletes the record of a client whose revocation is complete, its fence, and its token, with which it could
// otherwise enrol again. Call it only while all nodes are in the view. One that is cut off may still serve the
// client, whose operations only the fence stops when their group returns.
func (s *Server) forget(ctx context.Context, r *record) error {
	for _, key := range []string{tokenPrefix + r.Token, registry.FenceKey(r.ID), recordKey(r.ID)} {
		if err := s.deleteKey(ctx, key); err != nil {
			return err
		}
	}
	return nil
}

// deleteKey deletes a key of the registry.
func (s *Server) deleteKey(ctx context.Context, key string) error {
	return registry.Update(ctx, s.cfg.Registry, key, func(*any) (*any, error) { return nil, nil })
}

// FenceSilent fences a lock holder on behalf of a client (CN5). It fails with errs.NotPermitted
// unless the holder is silent, which an earlier mount of any client is.
func (s *Server) FenceSilent(ctx context.Context, client, holder ids.NodeID, incarnation uint32) error {
	if _, err := s.cfg.Registry.Refresh(ctx); err != nil {
		return err
	}
	latest, silent := s.cfg.Backend.View().Silent[holder]
	if r := s.roll().records[holder]; r != nil {
		latest = r.Incarnation
		silent = !r.live() || incarnation < r.mount()
	} else if s.Silent(holder) { // it was fenced before it was forgotten
		return nil
	}
	if !silent || incarnation > latest {
		return errs.New(errs.NotPermitted, "the lock holder %d is not silent", holder)
	}
	if err := s.charge(payer{client: client}, requestCost); err != nil {
		return err
	}
	return s.cfg.Backend.Fence(ctx, holder, incarnation)
}
