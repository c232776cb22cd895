package clients

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"slices"
	"strings"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/api/control"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/shards/registry"
)

const (
	tokenPrefix = "token/"
	// retention is how long a token stays listed after it has expired, and a client after it was revoked.
	retention = 24 * time.Hour
	// shortID is the number of digits of a digest that lists show.
	shortID = 12
)

func init() { registry.Declare[tokenRecord](tokenPrefix) }

// A tokenRecord is the registry entry of a token, under its digest. A client token is valid only
// with one. A join token is signed, and needs one only to be listed or revoked.
type tokenRecord struct {
	Client  bool             `json:"client,omitempty"`
	Issuer  bool             `json:"issuer,omitempty"` // excludes Client
	Expires time.Time        `json:"expires"`
	Replace ids.NodeID       `json:"replace,omitempty"`
	Grant   clientlink.Grant `json:"grant,omitzero"`
	Key     string           `json:"key,omitempty"` // hash of the key that presented it first
	Revoked bool             `json:"revoked,omitempty"`
	// Authority is that of the token, which is void once that has been replaced.
	Authority identity.Fingerprint `json:"authority,omitzero"`
}

func newTokenRecord(t identity.Token) *tokenRecord {
	return &tokenRecord{Client: t.Client, Expires: t.Expires.UTC(), Replace: t.Replace, Authority: t.Authority}
}

var errTokenRevoked = errs.New(errs.AccessDenied, "the token was revoked")

// RecordToken stores a new token, so that it can be listed and revoked. grant applies to a client
// token. It also deletes the records of tokens that expired long ago.
func (s *Server) RecordToken(ctx context.Context, t identity.Token, grant clientlink.Grant) error {
	r := newTokenRecord(t)
	r.Grant = grant
	return s.record(ctx, t, r)
}

func (s *Server) record(ctx context.Context, t identity.Token, fresh *tokenRecord) error {
	err := registry.Update(ctx, s.cfg.Registry, tokenPrefix+t.Digest(), func(r *tokenRecord) (*tokenRecord, error) {
		return cmp.Or(r, fresh), nil
	})
	snapshot, _ := s.cfg.Registry.Snapshot()
	for _, key := range snapshot.Keys(tokenPrefix) {
		r, ok := registry.Get[tokenRecord](snapshot, key)
		if err == nil && ok && s.cfg.Clock().Sub(r.Expires) > retention {
			err = s.deleteKey(ctx, key)
		}
	}
	return err
}

// UseJoinToken records that a node presents a join token with a valid signature. It fails with
// errs.AccessDenied if the token was revoked.
func (s *Server) UseJoinToken(ctx context.Context, t identity.Token, key ed25519.PublicKey) error {
	return registry.Update(ctx, s.cfg.Registry, tokenPrefix+t.Digest(), func(r *tokenRecord) (*tokenRecord, error) {
		if r == nil {
			r = newTokenRecord(t)
		}
		if r.Revoked {
			return nil, errTokenRevoked
		}
		if r.Key == "" {
			r.Key = keyHash(key)
		}
		return r, nil
	})
}

// enroll redeems a client token and returns its client. The same key may repeat it (CN1).
func (s *Server) enroll(ctx context.Context, h *clientlink.Hello) (*record, error) {
	t, err := identity.ParseToken(h.Token)
	if err != nil {
		return nil, err
	}
	grant, err := s.claim(ctx, t, keyHash(h.Key), h.Program)
	if err != nil {
		return nil, withTokenHint(err)
	}
	r, err := s.register(ctx, h, t.Digest(), grant)
	if err != nil {
		return nil, err
	}
	if err := s.checkNotWithdrawn(ctx, t, r); err != nil {
		return nil, err
	}
	return r, s.revokePredecessors(ctx, r)
}

// register returns the client that a token has admitted, and creates it if there is none.
func (s *Server) register(ctx context.Context, h *clientlink.Hello, token string, grant clientlink.Grant) (*record, error) {
	// IDs are consecutive, so concurrent attempts with one token compete for the same key.
	for {
		l := s.roll()
		if r := l.admittedBy(token); r != nil {
			return r, nil
		}
		fresh := &record{
			ID: ids.ClientID(l.last.ClientNumber() + 1), Token: token, Key: keyHash(h.Key),
			Grant: grant, Name: h.Name, Generation: s.cfg.Trust().Generation,
		}
		fresh.enter(control.ClientUnmounted, 0, s.cfg.Clock())
		err := registry.Update(ctx, s.cfg.Registry, recordKey(fresh.ID), func(taken *record) (*record, error) {
			if taken != nil {
				return taken, nil
			}
			return fresh, nil
		})
		if err != nil {
			return nil, err
		}
	}
}

// claim binds a client token to a key, and returns its grant.
func (s *Server) claim(
	ctx context.Context, t identity.Token, key string, program bool,
) (grant clientlink.Grant, err error) {
	err = registry.Update(ctx, s.cfg.Registry, tokenPrefix+t.Digest(), func(r *tokenRecord) (*tokenRecord, error) {
		switch {
		case !s.cfg.Clock().Before(t.Expires):
			return nil, identity.ErrExpired(t.Expires)
		case r != nil && r.Issuer:
			return nil, hint.Add(errs.New(errs.AccessDenied, "the token is for an issuer, and admits no client itself"),
				"create one without --issuer: dfs token create --client")
		case r == nil || !r.Client:
			return nil, errs.New(errs.AccessDenied, "the token is not a client token of this cluster")
		case r.Revoked:
			return nil, errTokenRevoked
		case r.Authority != s.cfg.Trust().Authority:
			return nil, identity.ErrOldToken
		case r.Key != "" && r.Key != key:
			return nil, errs.New(errs.AccessDenied, "the token was already used by another client")
		case r.Grant.IsProgram() != program:
			return nil, errOtherKind(program)
		}
		r.Key = key
		grant = r.Grant
		return r, nil
	})
	return grant, err
}

func withTokenHint(err error) error {
	if !errors.Is(err, errs.AccessDenied) || hint.Of(err) != "" {
		return err
	}
	return hint.Add(err, "create a new token on a node of the cluster: dfs token create --client")
}

// Tokens lists the tokens in the order in which they expire.
func (s *Server) Tokens(ctx context.Context) ([]control.Token, error) {
	snapshot, err := s.cfg.Registry.Refresh(ctx)
	var all []control.Token
	for _, key := range snapshot.Keys(tokenPrefix) {
		if r, ok := registry.Get[tokenRecord](snapshot, key); ok {
			all = append(all, s.describeToken(strings.TrimPrefix(key, tokenPrefix), &r))
		}
	}
	slices.SortStableFunc(all, func(a, b control.Token) int { return a.Expires.Compare(b.Expires) })
	return all, err
}

func (s *Server) describeToken(digest string, r *tokenRecord) control.Token {
	t := control.Token{
		ID: digest[:min(len(digest), shortID)], Client: r.Client, State: control.TokenUnused, Expires: r.Expires,
		Issuer: r.Issuer, Replace: r.Replace, ReadOnly: r.Grant.ReadOnly, Path: r.Grant.Path, Objects: r.Grant.Objects,
	}
	if client := s.roll().admittedBy(digest); client != nil {
		t.UsedBy = client.ID.ClientNumber()
	}
	switch {
	case r.Revoked:
		t.State = control.TokenRevoked
	case r.Key != "":
		t.State = control.TokenUsed
	case !s.cfg.Clock().Before(r.Expires):
		t.State = control.TokenExpired
	case r.Authority != s.cfg.Trust().Authority:
		t.State = control.TokenRevoked
	case r.Issuer:
		t.State = control.TokenValid
	}
	return t
}

// RevokeToken revokes a token, given as its text or a unique prefix of its ID, and returns its
// previous state. It does not affect a node or client that the token has already admitted.
func (s *Server) RevokeToken(ctx context.Context, which string) (before control.Token, err error) {
	digest, absent, err := s.findToken(ctx, which)
	if err != nil {
		return before, err
	}
	err = registry.Update(ctx, s.cfg.Registry, tokenPrefix+digest, func(r *tokenRecord) (*tokenRecord, error) {
		if r == nil {
			r = &absent
		}
		old := *r
		before = s.describeToken(digest, r)
		old.Revoked = true
		return &old, nil
	})
	return before, err
}

// findToken returns the digest of a token, and the record to assume if the registry has none.
func (s *Server) findToken(ctx context.Context, which string) (digest string, absent tokenRecord, err error) {
	if identity.IsToken(which) {
		t, err := identity.ParseToken(which)
		switch trust := s.cfg.Trust(); {
		case err != nil || t.Cluster == s.cfg.Cluster && t.Authority == trust.Authority:
		case t.Cluster == s.cfg.Cluster && trust.Generation > 1:
			err = identity.ErrOldToken
		default:
			err = errs.New(errs.Invalid, "the token is for another cluster, %q", t.Cluster)
		}
		return t.Digest(), *newTokenRecord(t), err
	}
	snapshot, err := s.cfg.Registry.Refresh(ctx)
	switch keys := snapshot.Keys(tokenPrefix + which); {
	case err != nil:
		return "", absent, err
	case len(keys) == 0 || which == "":
		err = errs.New(errs.NotFound, "there is no token with the ID %q", which)
	case len(keys) > 1:
		err = errs.New(errs.Invalid, "the IDs of %d tokens begin with %q", len(keys), which)
	default:
		digest = strings.TrimPrefix(keys[0], tokenPrefix)
	}
	return digest, absent, hint.Add(err, "dfs token list")
}

// ReserveIDs keeps new clients from getting the IDs up to last, which may be 0. The groups remember the clients of a
// registry that was lost, and would take a new client for the one that had its ID.
func (s *Server) ReserveIDs(ctx context.Context, last ids.NodeID) error {
	if last == 0 {
		return nil
	}
	return registry.Update(ctx, s.cfg.Registry, recordKey(last), func(r *record) (*record, error) {
		if r == nil {
			r = &record{ID: last, Revoked: true}
			r.enter(control.ClientUnmounted, 0, s.cfg.Clock())
		}
		return r, nil
	})
}

// LastID returns the highest ID of a client, or 0.
func (s *Server) LastID() ids.NodeID { return s.roll().last }
