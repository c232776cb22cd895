package clients

import (
	"cmp"
	"context"
	"errors"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/shards/registry"
)

// issuedLifetime is that of an issued token. Its receiver is a program, which uses it at once.
const issuedLifetime = 10 * time.Minute

// RecordIssuer is RecordToken for the token of an issuer, whose directory is the root of grant.
func (s *Server) RecordIssuer(ctx context.Context, t identity.Token, grant clientlink.Grant) error {
	r := newTokenRecord(t)
	r.Client = false
	r.Issuer = true
	r.Grant = grant
	return s.record(ctx, t, r)
}

// authorize checks the token of an issuer (CN7). It returns the issuer's grant, and the one for the directory
// that its order names.
func (s *Server) authorize(ctx context.Context, h *clientlink.Hello) (issuer, grant clientlink.Grant, err error) {
	t, err := identity.ParseToken(h.Token)
	if err != nil {
		return issuer, grant, err
	}
	snapshot, err := s.cfg.Registry.Refresh(ctx)
	if err != nil {
		return issuer, grant, err
	}
	switch r, _ := registry.Get[tokenRecord](snapshot, tokenPrefix+t.Digest()); {
	case !s.cfg.Clock().Before(t.Expires):
		err = identity.ErrExpired(t.Expires)
	case !r.Issuer:
		err = errs.New(errs.AccessDenied, "the token is not an issuer token of this cluster")
	case r.Revoked:
		err = errTokenRevoked
	case r.Authority != s.cfg.Trust().Authority:
		err = identity.ErrOldToken
	default:
		grant, err = s.cfg.Backend.Confine(ctx, r.Grant, h.Order.Path)
		return r.Grant, grant, err
	}
	return issuer, grant, hint.Add(err, "create a new one on a node: dfs token create --issuer")
}

// issue serves clientlink.Issue.
func (s *Server) issue(ctx context.Context, h *clientlink.Hello) (token string, err error) {
	_, grant, err := s.authorize(ctx, h)
	if err != nil {
		return "", err
	}
	if h.Order.Label == "" {
		return "", errs.New(errs.Invalid, "an issued token needs a label")
	}
	issuer, _ := identity.ParseToken(h.Token) // authorize has parsed it
	if err := s.charge(payer{issuer: issuer.Digest()}, issueCost); err != nil {
		return "", err
	}
	t, err := s.cfg.Backend.NewToken(issuedLifetime)
	if err != nil {
		return "", err
	}
	grant.ReadOnly = h.Order.ReadOnly
	grant.Manager = h.Order.Manager
	grant.Label = h.Order.Label
	if err := s.RecordToken(ctx, t, grant); err != nil {
		return "", err
	}
	if err := s.checkStillWanted(ctx, h, grant); err != nil {
		return "", cmp.Or(s.deleteKey(ctx, tokenPrefix+t.Digest()), err)
	}
	return t.Encode(), nil
}

// checkStillWanted checks the directories of an order whose token has been recorded. Whoever takes access away moves
// one of them first, and then withdraws the tokens. So either this fails, or the withdrawal finds the token.
func (s *Server) checkStillWanted(ctx context.Context, h *clientlink.Hello, grant clientlink.Grant) error {
	issuer, now, err := s.authorize(ctx, h)
	if err != nil || now.Root != grant.Root {
		return cmp.Or(err, errs.New(errs.Unavailable, "%s has moved", grant.Path))
	}
	if _, err = s.cfg.Backend.Confine(ctx, issuer, h.Order.Requires); errors.Is(err, errs.NotFound) {
		return errs.New(errs.NotPermitted, "the directory %s is required, and does not exist", h.Order.Requires)
	}
	return err
}

// withdraw serves clientlink.Withdraw. The tokens go first, so that none admits a client behind its back.
func (s *Server) withdraw(ctx context.Context, h *clientlink.Hello) error {
	issuer, grant, err := s.authorize(ctx, h)
	if err != nil {
		return err
	}
	label := h.Order.Label
	if label == "" && grant.Root == issuer.Root {
		return errs.New(errs.NotPermitted, "an issuer needs a label to revoke clients of its own directory")
	}
	selected := func(g clientlink.Grant) bool { return g.Root == grant.Root && (label == "" || g.Label == label) }
	snapshot, _ := s.cfg.Registry.Snapshot()
	for _, key := range snapshot.Keys(tokenPrefix) {
		if r, _ := registry.Get[tokenRecord](snapshot, key); r.Client && selected(r.Grant) {
			if err := s.deleteKey(ctx, key); err != nil {
				return err
			}
		}
	}
	for id, r := range s.roll().records {
		if !r.ended() && selected(r.Grant) {
			if err := s.Revoke(ctx, id); err != nil {
				return err
			}
		}
	}
	return nil
}

// revokePredecessors revokes the earlier clients with the directory and the label of a new one (CN7).
func (s *Server) revokePredecessors(ctx context.Context, r *record) error {
	for id, old := range s.roll().records {
		same := old.Grant.Label == r.Grant.Label && old.Grant.Root == r.Grant.Root
		if same && r.Grant.Label != "" && id < r.ID && !old.ended() {
			if err := s.Revoke(ctx, id); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkNotWithdrawn revokes a client that has just been registered if its token was withdrawn meanwhile, in which
// case withdraw may not have seen it (CN7).
func (s *Server) checkNotWithdrawn(ctx context.Context, t identity.Token, r *record) error {
	snapshot, _ := s.cfg.Registry.Snapshot()
	if _, ok := snapshot[tokenPrefix+t.Digest()]; ok {
		return nil
	}
	return errors.Join(s.Revoke(ctx, r.ID), errTokenRevoked)
}
