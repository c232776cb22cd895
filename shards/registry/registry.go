package registry

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/rewrite"
	"dfs/internal/leaf/tasks"
)

// retryDelay is the pause after a failed attempt to load the registry.
const retryDelay = 100 * time.Millisecond

// An Entry is the value of a key.
type Entry struct {
	Revision uint64 // never 0
	Value    []byte
}

// A Snapshot is the whole registry at one time. It must not be modified.
type Snapshot map[string]Entry

// Keys returns the keys that start with prefix, in ascending order.
func (s Snapshot) Keys(prefix string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s)), func(k string) bool { return !strings.HasPrefix(k, prefix) })
}

// Get decodes the value of a key. It returns the zero value and false if the key is absent. T must be the
// type that was declared for the key, which no value of a snapshot can fail to be (RG3). Get panics otherwise.
func Get[T any](s Snapshot, key string) (v T, ok bool) {
	e, ok := s[key]
	if !ok {
		return v, false
	}
	if err := json.Unmarshal(e.Value, &v); err != nil {
		panic(fmt.Sprintf("registry: entry %q is no %T: %v", key, v, err))
	}
	return v, true
}

// A Store is the replicated state behind a Client.
type Store interface {
	// Load returns entries that are durable and include every Put that completed before the call.
	Load(ctx context.Context) (Snapshot, error)
	// Put sets a key, or deletes it if value is nil. It fails with errs.Stale unless revision is
	// that of the present entry, or 0 for an absent one.
	Put(ctx context.Context, key string, revision uint64, value []byte) error
}

// A Client keeps a snapshot of the registry current. It is safe for concurrent use.
type Client struct {
	store     Store
	scheduler *tasks.Scheduler
	dirty     chan struct{}
	idle      chan struct{} // holds a token except during a load (RG1)

	mu       sync.Mutex
	snapshot Snapshot
	changed  chan struct{}
}

// New returns a client that has no snapshot yet. scheduler is nil except in a simulator.
func New(store Store, scheduler *tasks.Scheduler) *Client {
	c := &Client{
		store: store, scheduler: scheduler,
		dirty: make(chan struct{}, 1), idle: make(chan struct{}, 1), changed: make(chan struct{}),
	}
	c.idle <- struct{}{}
	return c
}

// Notify tells Run that the store may have changed. It does not block.
func (c *Client) Notify() { tasks.Poke(c.dirty) }

// Run loads the registry at once and after each Notify, until ctx ends.
func (c *Client) Run(ctx context.Context) {
	for ctx.Err() == nil {
		var retry time.Duration
		if _, err := c.Refresh(ctx); err != nil {
			retry = retryDelay
		}
		c.scheduler.Select(ctx, retry, c.dirty, nil, nil)
	}
}

// Snapshot returns the latest snapshot, which is nil before the first load, and a channel that is
// closed when a different one replaces it. It does not block.
func (c *Client) Snapshot() (Snapshot, <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.snapshot, c.changed
}

// Refresh loads and returns a snapshot that includes every update that completed before the call.
func (c *Client) Refresh(ctx context.Context) (Snapshot, error) {
	if !c.scheduler.Select(ctx, 0, c.idle, nil, nil) {
		return nil, errs.Wrap(errs.Interrupted, ctx.Err(), "read the registry")
	}
	defer func() { c.idle <- struct{}{} }()
	s, err := c.store.Load(ctx)
	if err != nil {
		return nil, err
	}
	if s == nil {
		s = Snapshot{}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.snapshot == nil || !maps.EqualFunc(s, c.snapshot, func(a, b Entry) bool { return a.Revision == b.Revision }) {
		close(c.changed)
		c.snapshot = s
		c.changed = make(chan struct{})
	}
	return s, nil
}

// Update replaces the value of a key with the result of fn, and returns once the change is durable
// and in the client's snapshot. fn receives a private copy of the present value, or nil if the key
// is absent, and returns nil to delete the key. It is called again after a conflict. An unchanged
// value is not written. The new value keeps the fields that only a later release knows (RG4).
//
// Update fails with the error of fn, like rewrite.JSON, or with errs.Invalid if it would write a key that
// was not declared.
func Update[T any](ctx context.Context, c *Client, key string, fn func(old *T) (*T, error)) error {
	for {
		s, err := c.Refresh(ctx)
		if err != nil {
			return err
		}
		value, err := apply(key, s[key].Value, fn)
		if err != nil || bytes.Equal(value, s[key].Value) {
			return err
		}
		if value != nil && decoders[declaration(key)] == nil {
			return errs.New(errs.Invalid, "registry key %q was not declared", key)
		}
		if err = c.store.Put(ctx, key, s[key].Revision, value); err == nil {
			_, err = c.Refresh(ctx)
		} else if errors.Is(err, errs.Stale) {
			continue
		}
		return err
	}
}

// apply decodes a value, passes it to fn and encodes the result.
func apply[T any](key string, value []byte, fn func(old *T) (*T, error)) ([]byte, error) {
	var old *T
	if value != nil {
		if err := json.Unmarshal(value, &old); err != nil {
			return nil, errs.Wrap(errs.Corrupt, err, "registry entry %q", key)
		}
	}
	next, err := fn(old)
	if err != nil || next == nil {
		return nil, err
	}
	value, err = rewrite.JSON(value, next)
	if err != nil {
		return nil, errs.Wrap(errs.KindOf(err), err, "registry entry %q", key)
	}
	return value, nil
}
