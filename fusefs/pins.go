package fusefs

import (
	"maps"
	"slices"
	"sync"
	"time"

	"dfs/errs"
	"dfs/hlc"
	"dfs/retention"
)

// moments are those of the past that are in use here, and as good as kept: what they see is spared when this node deletes what no
// kept moment sees.
//
// A program that walks a tree below @t=-10m goes through that name again and again; it shall see one moment, not one that creeps on
// under its feet, or is let go there: the copy of a large database would be of no moment at all. So to a process a name means the
// moment that it meant first, until nothing that had not been opened there before was opened or closed for a tenth of the time since
// then. Who only looks at the same files again and again is not held up. What is open stays for as long as it is.
type moments struct {
	kept func() retention.Kept
	now  func() hlc.Timestamp

	mu    sync.Mutex
	known map[momentKey]meaning
	open  map[hlc.Timestamp]int // handles
}

type momentKey struct {
	process uint32
	dir     nodeID
	name    string
}

// meaning is the moment that a name led to when it stood for the time asked.
type meaning struct{ asked, at, since, until hlc.Timestamp }

// lasting returns the meaning with its end moved on, for who goes on there now.
func (is meaning) lasting(now hlc.Timestamp) meaning {
	is.until = max(is.until, now+max((is.since-is.asked)/10, hlc.Timestamp(minKept)))
	return is
}

const (
	minKept    = 2 * time.Second
	maxMoments = 4096
)

func newMoments(kept func() retention.Kept, now func() hlc.Timestamp) *moments {
	return &moments{kept: kept, now: now, known: map[momentKey]meaning{}, open: map[hlc.Timestamp]int{}}
}

// resolve returns the last kept moment at or before the time asked, or what the name meant when the process first asked. A name that
// creeps stands for another time at each moment.
func (m *moments) resolve(key momentKey, now, asked hlc.Timestamp, creeps bool) (at hlc.Timestamp, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if was := m.known[key]; now >= was.since && now <= was.until && (creeps || asked == was.asked) {
		return was.at, true
	}
	if at, ok = m.kept().Resolve(asked); !ok || key.process == 0 {
		return at, ok
	}
	if len(m.known) >= maxMoments {
		clear(m.known) // somebody asks for thousands of names; nobody is owed one of them
	}
	m.known[key] = meaning{asked: asked, at: at, since: now}.lasting(now)
	return at, true
}

// has says whether a moment is kept or in use. What was read as of another one may be anything.
func (m *moments) has(at hlc.Timestamp) bool {
	if m.kept().Has(at) {
		return true
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.usedLocked(at)
}

func (m *moments) usedLocked(at hlc.Timestamp) bool {
	if m.open[at] > 0 {
		return true
	}
	for _, is := range m.known {
		if is.at == at {
			return true
		}
	}
	return false
}

// opened notes a handle, unless it is one of the past whose moment is gone.
func (m *moments) opened(n *node) error {
	if n.sort != sortPast {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.kept().Has(n.at) && !m.usedLocked(n.at) {
		return goneMoment(n.at)
	}
	m.open[n.at]++
	n.visits++
	m.goOnLocked(n)
	return nil
}

// goOnLocked notes that somebody who opens or closes a file or directory of the past is not done with that moment, if it is the first time.
func (m *moments) goOnLocked(n *node) {
	if n.visits != 1 {
		return
	}
	now := m.now()
	for key, is := range m.known {
		if is.at == n.at {
			m.known[key] = is.lasting(now)
		}
	}
}

// closed takes a handle back.
func (m *moments) closed(n *node) {
	if n.sort != sortPast {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.goOnLocked(n)
	if m.open[n.at]--; m.open[n.at] == 0 {
		delete(m.open, n.at)
	}
}

// inUse returns the moments that are in use. What is not kept of the others may be deleted from now on.
func (m *moments) inUse(now hlc.Timestamp) []hlc.Timestamp {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.known, func(_ momentKey, is meaning) bool { return now > is.until && m.open[is.at] == 0 })
	all := slices.Collect(maps.Keys(m.open))
	for _, is := range m.known {
		all = append(all, is.at)
	}
	return all
}

func goneMoment(at hlc.Timestamp) error {
	return errs.New(errs.Stale, "the moment %v is not kept any more", at)
}
