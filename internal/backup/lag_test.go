package backup

import (
	"cmp"
	"testing"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/held"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// writeLate appends to file1 as a write does that has returned at a time, and returns the timestamp.
func (m *model) writeLate(returned hlc.Timestamp) hlc.Timestamp {
	ino := m.files()["file1"].ino
	op := contents.WithAuthor(contents.Append{Ino: ino}.Encode(), ids.Author{Node: 1})
	return m.submit(shardOf(ino), contents.WithReturned(op, returned), []byte("x")).Timestamp
}

func (m *model) findLag(at hlc.Timestamp, name string) mountcall.LagReply {
	im, err := open(m.store).Load(m.Context(), at)
	m.must(err)
	defer func() { m.must(im.Close()) }()
	return im.FindLag(m.Context(), name)
}

// A backup names the moment that has a late write, even if the write is in a later round than the given time.
func TestLagAcrossRounds(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(2, 100)
		m.startBackup(settings)
		m.sync(false)
		m.pass(time.Second)
		at := now()
		m.pass(time.Second)
		m.writeLate(at)
		cut := m.sync(false).Latest
		m.pass(time.Second)
		last := m.writeLate(at)
		for range 100 { // so many that the search has to bisect
			m.writeLate(at + 1)
		}
		m.sync(false)
		late := mountcall.Lag{Time: at, Moment: last, OnlyWrites: true}
		for _, c := range []struct {
			at   hlc.Timestamp
			path string
			want mountcall.Lag
		}{
			{at, "/", late}, {at, "file1", late},
			{at: at, path: "file2"}, {at: at - 1, path: "/"}, {at: cut, path: "/"}, {at: last, path: "/"},
		} {
			got := m.findLag(c.at, c.path)
			if got.Doubt != "" || *cmp.Or(got.Lag, &mountcall.Lag{}) != c.want {
				t.Errorf("%+v: got %+v, %q", c, got.Lag, got.Doubt)
			}
		}
	})
}

// A backup finds a write that an outage has delayed, and one that only the next chain has. If that chain lacks the
// given time, the backup says that it cannot tell.
func TestLagFarFromItsTime(t *testing.T) {
	for name, c := range map[string]struct {
		meanwhile func(*model)
		doubt     bool
	}{
		"outage": {meanwhile: func(m *model) {
			m.store.setDown(true) // which stops the cuts, as an outage of a group does
			m.pass(3 * time.Duration(held.MaxDelay))
			m.store.setDown(false)
			m.sync(false)
		}},
		"two new chains": {meanwhile: func(m *model) {
			m.sync(true)
			m.sync(true)
		}},
		"thinned chain": {doubt: true, meanwhile: func(m *model) {
			m.thin()
			m.sync(true)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, m *model) {
				m.fill(2, 100)
				m.startBackup(settings)
				m.sync(false)
				m.pass(time.Second)
				at := now()
				m.pass(time.Second)
				m.write("file2", 0, []byte("x"))
				m.sync(false)
				m.pass(time.Second)
				c.meanwhile(m)
				m.pass(time.Second)
				want := m.writeLate(at)
				m.sync(false)
				got := m.findLag(at, "/")
				found := got.Lag != nil && got.Lag.Moment == want
				if found == c.doubt || (got.Doubt != "") != c.doubt {
					t.Errorf("got %+v, %q; the write is at %v", got.Lag, got.Doubt, want)
				}
			})
		})
	}
}
