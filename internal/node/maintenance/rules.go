package maintenance

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"hash/fnv"
	"slices"
	"time"

	fsstate "dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/remote"
	"dfs/shards/statemachine"
)

const (
	rulesMaxAge      = gcPollPeriod / 2 // a younger copy is not refreshed
	rulesIdleFactor  = 4                // pause after a refresh, as a multiple of its duration
	rulesPageTimeout = 2 * time.Second
	rulesPageRows    = 10_000
	rulesRowBytes    = 64 // a longer value counts as several rows
)

// rules is an immutable copy of the namespace's records that determine which history is kept. The
// zero value keeps everything.
type rules struct {
	rows  []row         // ascending
	stamp uint64        // identifies the state from which the first page came
	at    hlc.Timestamp // the copy has all changes up to here
	upTo  hlc.Timestamp // the copy has no later change
}

type row struct{ Key, Value []byte }

func (r *rules) find(key []byte) (int, bool) {
	return slices.BinarySearchFunc(r.rows, key, func(r row, key []byte) int { return bytes.Compare(r.Key, key) })
}

func (r *rules) between(from, to []byte) []row {
	first, _ := r.find(from)
	end := len(r.rows)
	if to != nil {
		end, _ = r.find(to)
	}
	return r.rows[first:max(first, end)]
}

// Get implements index.Reader.
func (r *rules) Get(key []byte) ([]byte, bool) {
	if i, ok := r.find(key); ok {
		return r.rows[i].Value, true
	}
	return nil, false
}

// Scan implements index.Reader.
func (r *rules) Scan(from, to []byte, fn func(key, value []byte) bool) {
	for _, row := range r.between(from, to) {
		if !fn(row.Key, row.Value) {
			return
		}
	}
}

// Last implements index.Reader.
func (r *rules) Last(from, to []byte) (key, value []byte, ok bool) {
	if rows := r.between(from, to); len(rows) > 0 {
		return rows[len(rows)-1].Key, rows[len(rows)-1].Value, true
	}
	return nil, nil, false
}

// Err implements index.Reader.
func (r *rules) Err() error { return nil }

const rulesMethod remote.Method[rulesRequest, rulesPage] = "maintenance.rules"

type rulesRequest struct {
	Stamp uint64        // of the caller's copy; 0 after the first page
	At    hlc.Timestamp // the page must be at least this recent
	After []byte        // the last key of the previous page
}

// A rulesPage has no rows if the caller's copy is current. Each page comes from a state of its own,
// no older than the previous one. The last page has all records other than horizons (MT2).
type rulesPage struct {
	Stamp uint64
	At    hlc.Timestamp
	Rows  []row
	More  bool
}

func serveRules(ctx context.Context, r *group.Replica, q rulesRequest) (rulesPage, error) {
	if q.At > r.Engine.Progress().Time {
		if err := r.Engine.Observe(q.At); err != nil { // it comes from another replica, whose clock may be ahead
			return rulesPage{}, err
		}
		if _, err := r.Engine.ReadAt(ctx, ids.Namespace, q.At); err != nil {
			return rulesPage{}, err
		}
	}
	at := r.Engine.Progress().Time
	page := readRules(r.Index.At(ids.Namespace, at), q, rulesPageRows)
	page.At = at
	switch {
	case !intact(r, at):
		return rulesPage{}, errs.New(errs.Moved, "history was thinned during the read") // the caller retries
	case page.Stamp != q.Stamp:
		_, err := r.Engine.ReadAt(ctx, ids.Namespace, at) // MT2
		return page, cmp.Or(err, r.Index.Err())
	}
	return page, nil
}

// intact reports whether garbage collection cannot have removed any of the namespace's rows at t.
func intact(r *group.Replica, t hlc.Timestamp) bool {
	names := r.Index.At(ids.Namespace, hlc.Latest)
	_, retained := retain.Retained(names)
	return t >= retained.From && t >= retain.GetBudget(names).Cutoff
}

// readRules returns a page with at most limit of the retain.HorizonRows.
func readRules(names index.Reader, q rulesRequest, limit int) (page rulesPage) {
	var others []row
	hash := fnv.New64a()
	retain.RetentionRows(names, func(key, value []byte) {
		others = append(others, row{bytes.Clone(key), bytes.Clone(value)})
		hash.Write(key)
		hash.Write(value)
	})
	hash.Write(binary.AppendUvarint(nil, retain.Purges(names)))
	page.Stamp = hash.Sum64()
	if page.Stamp == q.Stamp {
		return page
	}
	retain.HorizonRows(names, q.After, func(key, value []byte) bool {
		page.More = limit <= 0
		if !page.More {
			limit -= 1 + len(value)/rulesRowBytes
			page.Rows = append(page.Rows, row{bytes.Clone(key), bytes.Clone(value)})
		}
		return !page.More
	})
	if !page.More {
		page.Rows = append(page.Rows, others...)
	}
	return page
}

// ruleCache holds a node's copy of the rules.
type ruleCache struct {
	fetch     func(context.Context, rulesRequest) (rulesPage, error)
	scheduler *tasks.Scheduler

	mu        fsstate.Mutex // held during a refresh
	current   rules
	idleUntil time.Time
}

// recent returns a copy that is recent if the namespace is available, and otherwise the last one.
func (c *ruleCache) recent(ctx context.Context) *rules {
	_ = c.mu.Lock(context.Background()) // cannot fail
	defer c.mu.Unlock()
	if began := c.scheduler.Instant(); began.After(c.idleUntil) {
		_ = c.refresh(ctx, 0) // an old copy keeps more than is necessary
		c.idleUntil = c.scheduler.Instant().Add(max(rulesMaxAge, rulesIdleFactor*c.scheduler.Since(began)))
	}
	current := c.current
	return &current
}

// since returns a copy that has all changes up to a timestamp of the namespace.
func (c *ruleCache) since(ctx context.Context, at hlc.Timestamp) (_ *rules, err error) {
	_ = c.mu.Lock(context.Background()) // cannot fail
	defer c.mu.Unlock()
	if c.current.at < at {
		err = c.refresh(ctx, at)
	}
	current := c.current
	return &current, err
}

// refresh replaces the copy if it can read all pages.
func (c *ruleCache) refresh(ctx context.Context, at hlc.Timestamp) error {
	var next rules
	for q := (rulesRequest{Stamp: c.current.stamp, At: at}); ; {
		ctx, cancel := c.scheduler.WithTimeout(ctx, rulesPageTimeout)
		page, err := c.fetch(ctx, q)
		cancel()
		if err != nil {
			return err
		}
		if q.After == nil {
			next.stamp = page.Stamp
			next.at = max(at, page.At)
		}
		if page.Stamp == q.Stamp {
			c.current.at = max(c.current.at, next.at)
			return nil
		}
		next.upTo = page.At
		next.rows = append(next.rows, page.Rows...)
		if !page.More {
			break
		}
		q = rulesRequest{At: page.At, After: page.Rows[len(page.Rows)-1].Key}
	}
	slices.SortFunc(next.rows, func(a, b row) int { return bytes.Compare(a.Key, b.Key) })
	c.current = next
	return nil
}

// maxSettling bounds the copies of the rules that wait in settledRules.
const maxSettling = int(statemachine.ShareWindow/gcPollPeriod) + 2

// settledRules returns a copy of the rules by which the replica may collect garbage. The group accepts
// a copy from history for statemachine.ShareWindow after its submitter has checked the rules, so the
// replica must first apply all operations up to that long after they changed.
//
// A keep rule changes the rules every second. If the replica waited for each copy, it could collect only every few
// seconds. So the copies wait in a queue, and the result is the last one whose time has come.
//
// That copy supersedes the earlier ones, whether or not they have settled. Some never do: a node of a new cluster
// may copy the rules before the first operation, and the root group refuses a read at such a time.
func (w *worker) settledRules(ctx context.Context) *rules {
	newest := w.settled
	if len(w.settling) > 0 {
		newest = w.settling[len(w.settling)-1]
	}
	recent := w.rules.recent(ctx)
	if recent.stamp != newest.stamp && len(w.settling) < maxSettling {
		w.settling = append(w.settling, *recent)
	}
	for i, r := range slices.Backward(w.settling) {
		if r.settlesAt() <= w.now() {
			w.settling = slices.Delete(w.settling, 0, i)
			break
		}
	}
	if len(w.settling) > 0 && w.hasSettled(ctx, &w.settling[0]) {
		w.settled = w.settling[0]
		w.settling = slices.Delete(w.settling, 0, 1)
	}
	settled := w.settled
	return &settled
}

func (r *rules) settlesAt() hlc.Timestamp { return r.upTo + hlc.Timestamp(statemachine.ShareWindow) }

// hasSettled reports whether the replica has applied all operations up to r.settlesAt. It waits for that time only if
// the replica has no rules yet. An erasure without any rules would keep everything, and count as done.
func (w *worker) hasSettled(ctx context.Context, r *rules) bool {
	ctx, cancel := w.scheduler.WithTimeout(ctx, 2*statemachine.ShareWindow)
	defer cancel()
	wait := time.Duration(r.settlesAt() - w.now())
	if wait > 0 && (w.settled.stamp != 0 || w.scheduler.Sleep(ctx, wait) != nil) {
		return false
	}
	_, err := w.Engine.ReadAt(ctx, 1, r.settlesAt())
	return err == nil
}
