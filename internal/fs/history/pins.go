package history

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
)

// Pins tracks the historical timestamps that applications on this node use. It has two jobs.
//
// It keeps names stable. An application that walks a tree below @t=-10m resolves that name
// repeatedly and must see one timestamp. So a process's first resolution is cached until no new
// file has been opened or closed there for a tenth of the timestamp's age.
//
// It pins what applications still need of a timestamp that retention has discarded:
//
//   - open (or mapped) files and the entries of open directories, always;
//   - the trees below open directories, unless the disk is nearly full;
//   - the whole state while a reader makes progress in it, unless the disk is nearly full.
//
// A pin only shrinks, because garbage collection may have deleted whatever it once left out.
// Pins have no effect unless the Store is Local: other nodes do not know them.
type Pins struct {
	retained func() retention.Retained
	now      func() hlc.Timestamp
	before   func(ids.Subgroup, hlc.Timestamp) index.Reader // see vfs.Store.Before
	local    func() bool                                    // see vfs.Store.Local

	mu       sync.Mutex
	resolved map[resolutionKey]resolvedTime
	uses     map[hlc.Timestamp]*timestampUse
}

// timestampUse is the state of one timestamp that is in use.
type timestampUse struct {
	pin      retention.Pin // the inodes that are still intact
	open     map[ids.Ino]openInode
	idleAt   hlc.Timestamp // when the timestamp becomes idle, unless a reader makes progress
	narrowed bool          // pin is no larger than the open inodes and their trees require
}

type openInode struct {
	handles int
	dir     bool
}

// Visits counts how often a node was opened, so that rereading one file is not taken for progress. The
// mount keeps one with each node, and only Pins uses it.
type Visits struct{ count uint32 }

type resolutionKey struct {
	process uint32
	dir     ids.Ino
	name    string
}

// resolvedTime caches that the requested time resolved to the timestamp at. It is valid from since
// to until.
type resolvedTime struct{ requested, at, since, until hlc.Timestamp }

// extended returns the resolution with its validity renewed from now.
func (res resolvedTime) extended(now hlc.Timestamp) resolvedTime {
	res.until = max(res.until, now+max((res.since-res.requested)/10, hlc.Timestamp(minResolutionTTL)))
	return res
}

const (
	minResolutionTTL = 2 * time.Second
	maxResolutions   = 4096

	// A timestamp is idle after a tenth of its age without progress, within these bounds.
	minPinIdle = 5 * time.Second
	maxPinIdle = time.Minute

	// maxPinnedTree bounds the inodes listed for the open directories of one timestamp. With larger
	// trees the pin stays as it is until the disk is nearly full.
	maxPinnedTree = 1 << 16
)

func newPins(
	retained func() retention.Retained, now func() hlc.Timestamp, before func(ids.Subgroup, hlc.Timestamp) index.Reader,
	local func() bool,
) *Pins {
	return &Pins{
		retained: retained, now: now, before: before, local: local,
		resolved: map[resolutionKey]resolvedTime{}, uses: map[hlc.Timestamp]*timestampUse{},
	}
}

// lock locks the table and returns the retained timestamps. If pins have an effect, it reads them
// under the lock, so that Collect cannot run before the caller adds its pin. Otherwise the read may
// block.
func (m *Pins) lock() retention.Retained {
	if m.local() {
		m.mu.Lock()
		return m.retained()
	}
	retained := m.retained()
	m.mu.Lock()
	return retained
}

// resolve returns the process's cached resolution of a name, or else the last retained timestamp at
// or before requested. For a relative name, requested differs on every call.
func (m *Pins) resolve(key resolutionKey, now, requested hlc.Timestamp, relative bool) (at hlc.Timestamp, ok bool) {
	retained := m.lock()
	defer m.mu.Unlock()
	if prev := m.resolved[key]; now >= prev.since && now <= prev.until && (relative || requested == prev.requested) {
		return prev.at, true
	}
	if at, ok = retained.Resolve(requested); !ok || key.process == 0 {
		return at, ok
	}
	if len(m.resolved) >= maxResolutions {
		clear(m.resolved) // best effort: evict everything
	}
	m.resolved[key] = resolvedTime{requested: requested, at: at, since: now}.extended(now)
	if len(m.uses) < maxResolutions && m.local() {
		m.useLocked(at).progress(now)
	}
	return at, true
}

// useLocked returns the state of a timestamp, which must be retained or already in use.
func (m *Pins) useLocked(at hlc.Timestamp) *timestampUse {
	u := m.uses[at]
	if u == nil {
		u = &timestampUse{pin: retention.Pin{At: at, All: true}, open: map[ids.Ino]openInode{}}
		m.uses[at] = u
	}
	return u
}

func (u *timestampUse) progress(now hlc.Timestamp) {
	u.idleAt = now + min(max((now-u.pin.At)/10, hlc.Timestamp(minPinIdle)), hlc.Timestamp(maxPinIdle))
}

// has reports whether an inode is retained or pinned at a timestamp. If not, the caller must
// discard what it has read.
func (m *Pins) has(at hlc.Timestamp, ino ids.Ino) bool {
	if m.retained().Has(at) {
		return true
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.pinnedLocked(at, ino)
}

func (m *Pins) pinnedLocked(at hlc.Timestamp, ino ids.Ino) bool {
	u := m.uses[at]
	return u != nil && u.pin.Covers(ino) && m.local()
}

// Opened counts a new handle. It fails with errs.Stale if n is historical and no longer intact.
func (m *Pins) Opened(n Node, visits *Visits, dir bool) error {
	if n.Kind != Historical {
		return nil
	}
	retained := m.lock()
	defer m.mu.Unlock()
	if !retained.Has(n.At) && !m.pinnedLocked(n.At, n.Ino) {
		return ErrNotRetained(n.At)
	}
	m.countLocked(n, visits, dir)
	m.recordProgressLocked(n, visits)
	return nil
}

func (m *Pins) countLocked(n Node, visits *Visits, dir bool) {
	u := m.useLocked(n.At)
	u.open[n.Ino] = openInode{handles: u.open[n.Ino].handles + 1, dir: dir}
	visits.count++
}

// recordProgressLocked counts the first open and the first close of a node as progress.
func (m *Pins) recordProgressLocked(n Node, visits *Visits) {
	if visits.count != 1 {
		return
	}
	now := m.now()
	m.uses[n.At].progress(now)
	for key, res := range m.resolved {
		if res.at == n.At {
			m.resolved[key] = res.extended(now)
		}
	}
}

// Reading counts a read of an open file as progress: the copy of a tree may spend long on one file.
func (m *Pins) Reading(n Node) {
	if n.Kind != Historical {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if u := m.uses[n.At]; u != nil {
		u.progress(m.now())
	}
}

// Closed undoes Opened.
func (m *Pins) Closed(n Node, visits *Visits) {
	if n.Kind != Historical {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.recordProgressLocked(n, visits)
	u := m.uses[n.At]
	o := u.open[n.Ino]
	o.handles--
	if o.handles > 0 {
		u.open[n.Ino] = o
		return
	}
	delete(u.open, n.Ino)
	u.narrowed = false
	if len(u.open) == 0 && !m.local() {
		delete(m.uses, n.At)
	}
}

// Collect shrinks the pins to what is still needed and returns them. Everything else at discarded
// timestamps may be deleted from now on. urgent means that the disk is nearly full.
func (m *Pins) Collect(now hlc.Timestamp, urgent bool) retention.Pins {
	if !m.local() {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	retained := m.retained()
	var pins retention.Pins
	for at, u := range m.uses {
		idle := now > u.idleAt
		switch {
		case idle && len(u.open) == 0:
			delete(m.uses, at)
			continue
		case retained.Has(at):
			continue
		case urgent:
			u.pin = retention.Pin{At: at, Inos: slices.Sorted(maps.Keys(u.open))}
		case idle && !u.narrowed:
			u.narrow(m.before(ids.Namespace, at+1))
		}
		pins = append(pins, u.pin)
	}
	maps.DeleteFunc(m.resolved, func(_ resolutionKey, res resolvedTime) bool {
		return m.uses[res.at] == nil && (now > res.until || !retained.Has(res.at))
	})
	slices.SortFunc(pins, func(a, b retention.Pin) int { return cmp.Compare(a.At, b.At) })
	return pins
}

// narrow shrinks the pin to the open inodes, the trees below open directories, and the directories
// above them, which path walks pass through. r is the namespace at the timestamp.
func (u *timestampUse) narrow(r index.Reader) {
	u.narrowed = true
	need := map[ids.Ino]bool{}
	add := func(ino ids.Ino) (added bool) {
		added = !need[ino] && u.pin.Covers(ino)
		if added {
			need[ino] = true
		}
		return added
	}
	var dirs []ids.Ino
	for ino, o := range u.open {
		if add(ino) && o.dir {
			dirs = append(dirs, ino)
		}
	}
	roots := dirs
	for i := 0; i < len(dirs); i++ {
		namespace.List(r, dirs[i], "", func(_ string, ino ids.Ino, t namespace.Type) bool {
			if add(ino) && t == namespace.Directory {
				dirs = append(dirs, ino)
			}
			return len(need) <= maxPinnedTree
		})
		if len(need) > maxPinnedTree {
			return
		}
	}
	for _, dir := range roots {
		for {
			parent, err := namespace.Parent(r, dir)
			if err != nil || !add(parent) {
				break
			}
			dir = parent
		}
	}
	u.pin = retention.Pin{At: u.pin.At, Inos: slices.Sorted(maps.Keys(need))}
}

// SavedPins is the state of Pins in a live upgrade. Open inodes follow from the saved handles.
type SavedPins struct {
	Pins        retention.Pins
	Resolutions []SavedResolution
}

// A SavedResolution says that from Since to Until, a name in a live directory means the timestamp At to
// a process, which has asked for Requested.
type SavedResolution struct {
	Process uint32
	Dir     ids.Ino
	Name    string

	Requested, At, Since, Until hlc.Timestamp
}

// Save returns the state for a live upgrade.
func (m *Pins) Save() (s SavedPins) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for key, res := range m.resolved {
		s.Resolutions = append(s.Resolutions,
			SavedResolution{key.process, key.dir, key.name, res.requested, res.at, res.since, res.until})
	}
	for _, at := range slices.Sorted(maps.Keys(m.uses)) {
		s.Pins = append(s.Pins, m.uses[at].pin)
	}
	return s
}

// Restore is the inverse of Save.
func (m *Pins) Restore(s SavedPins) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, r := range s.Resolutions {
		m.resolved[resolutionKey{r.Process, r.Dir, r.Name}] = resolvedTime{r.Requested, r.At, r.Since, r.Until}
	}
	for _, pin := range s.Pins {
		u := m.useLocked(pin.At)
		u.pin = pin
		u.progress(m.now())
	}
}

// DropExpired empties the pins of the timestamps that are not retained, after the mount has moved to a
// replica that has not known of them.
func (m *Pins) DropExpired() {
	if !m.local() {
		return
	}
	retained := m.lock()
	defer m.mu.Unlock()
	for at, u := range m.uses {
		if !retained.Has(at) {
			u.pin = retention.Pin{At: at}
		}
	}
}

// RestoreHandle counts a handle of a historical node that was opened before a live upgrade.
func (m *Pins) RestoreHandle(n Node, visits *Visits, dir bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.countLocked(n, visits, dir)
}
