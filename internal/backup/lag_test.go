package backup

import (
	"cmp"
	"testing"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A backup names the moment that has a late write, even if the write is in a later round than the given time.
func TestLagAcrossRounds(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(2, 100)
		m.startBackup(settings)
		m.sync(false)
		ino := m.files()["file1"].ino
		write := func(returned hlc.Timestamp) hlc.Timestamp {
			op := contents.WithAuthor(contents.Append{Ino: ino}.Encode(), ids.Author{Node: 1})
			return m.submit(shardOf(ino), contents.WithReturned(op, returned), []byte("x")).Timestamp
		}
		m.pass(time.Second)
		at := now()
		m.pass(time.Second)
		write(at)
		cut := m.sync(false).Latest
		m.pass(time.Second)
		last := write(at)
		for range 100 { // so many that the search has to bisect
			write(at + 1)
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
			im, err := open(m.store).Load(t.Context(), c.at)
			m.must(err)
			got, err := im.FindLag(t.Context(), c.path)
			if err != nil || *cmp.Or(got, &mountcall.Lag{}) != c.want {
				t.Errorf("%+v: got %+v, %v", c, got, err)
			}
			m.must(im.Close())
		}
	})
}
