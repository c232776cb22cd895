package dial

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"

	"dfs/internal/api/clientlink"
	"dfs/internal/host/smallfile"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// A trustStore holds what a client knows about the keys of its cluster. It is safe for concurrent use.
type trustStore struct {
	path string // of its file, or "" for none

	mu sync.Mutex
	trustFile
	unsaved bool
}

type trustFile struct {
	Token string `json:"token"` // as in State; the file does not count for another enrolment
	identity.Trust
}

// open reads the trustStore's file, if there is one.
func (k *trustStore) open(path string) error {
	k.path = path
	var stored trustFile
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &stored)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // going on would bring a replaced authority back
		return hint.Add(errs.Wrap(errs.Corrupt, err, "read %s", path),
			"mount with a new token and another --data")
	}
	if err == nil && stored.Token == k.Token {
		k.trustFile = stored
	}
	return nil
}

// saveIn writes the file of a trustStore that has had none.
func (k *trustStore) saveIn(d *Dir) error {
	k.path = filepath.Join(d.path, trustName)
	return k.write(k.trustFile)
}

func (k *trustStore) write(f trustFile) error {
	if k.path == "" {
		return nil
	}
	return smallfile.ReplaceJSON(k.path, &f)
}

// update replaces the trust with the result of fn, and saves that. If it fails, only the saving has: a
// client with a full disk must still follow, and can do so again after a restart.
func (k *trustStore) update(fn func(identity.Trust) identity.Trust) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	next := trustFile{k.Token, fn(k.Trust)}
	if reflect.DeepEqual(next, k.trustFile) && !k.unsaved {
		return nil
	}
	err := k.write(next)
	k.trustFile = next
	k.unsaved = err != nil
	return err
}

// isAheadOf reports whether the client has followed more rotations than a node with the given charters has made.
func (k *trustStore) isAheadOf(charters []identity.Charter) bool {
	generation := 1
	for _, c := range charters {
		generation = max(generation, c.Generation)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.Generation > generation
}

// Authority returns the authority that the client trusts.
func (d *Dialer) Authority() identity.Fingerprint {
	d.trust.mu.Lock()
	defer d.trust.mu.Unlock()
	return d.trust.Authority
}

// Learn saves the witnesses that a node has named. It ignores those of another authority, because only a
// charter changes that.
func (d *Dialer) Learn(named identity.Trust) error {
	return d.trust.update(func(t identity.Trust) identity.Trust {
		if named.Authority == t.Authority && len(named.Witnesses) > 0 {
			return named
		}
		return t
	})
}

// Survey asks the nodes at some addresses whether the client has missed a rotation. Until it knows, it would
// believe a thief of the old key who answers first. Survey returns when two have answered, of which only one
// can have the stolen disk, or when no more do.
func (d *Dialer) Survey(ctx context.Context, addresses []string) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	var answers atomic.Int32
	var asking sync.WaitGroup
	for _, address := range slices.Compact(slices.Sorted(slices.Values(addresses))) {
		asking.Go(func() {
			if _, err := d.inquire(ctx, address); err == nil && answers.Add(1) == 2 {
				cancel()
			}
		})
	}
	asking.Wait()
}

// inquire returns the charters of the node at an address, after following those that it can.
func (d *Dialer) inquire(ctx context.Context, address string) ([]identity.Charter, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	nc, err := d.Open(ctx, address)
	if err != nil {
		return nil, err
	}
	reply, err := clientlink.Inquire(ctx, nc, identity.Inquiry{})
	_ = d.trust.update(func(t identity.Trust) identity.Trust { // the next Learn saves it again
		t, _ = t.Follow(reply.Charters, 0)
		return t
	})
	return reply.Charters, err
}

// follow asks the node at an address why it does not have the authority tried. It returns nil if the
// client trusts a later one by then, and otherwise why not. mismatch is the error of the handshake.
func (d *Dialer) follow(
	ctx context.Context, address string, tried identity.Fingerprint, action clientlink.Action, mismatch error,
) error {
	charters, err := d.inquire(ctx, address)
	switch {
	case d.Authority() != tried:
		return nil
	case err == nil && d.trust.isAheadOf(charters): // no Refusal either: one node may just have missed the rotation
		return errs.New(errs.Unavailable, "it has older keys than this client (if all nodes do, the cluster was probably "+
			"rolled back to before dfs keys rotate: repeat that, and use a new token from dfs token create --client)")
	case !slices.ContainsFunc(charters, func(c identity.Charter) bool { return c.Replaces == tried }):
		return mismatch
	case action == clientlink.Enroll:
		return Refusal{hint.Add(identity.ErrOldToken, "create a new token on a node: dfs token create --client")}
	case action.UsesToken():
		return Refusal{hint.Add(identity.ErrOldToken, "create a new one on a node: dfs token create --issuer")}
	}
	// This is no Refusal: the node may be an impostor, and a true one may answer at another address.
	return errs.New(errs.AccessDenied, "it has new keys, for which too few of the nodes that this client knows vouch "+
		"(if the cluster has replaced its keys, use a new token from dfs token create --client)")
}
