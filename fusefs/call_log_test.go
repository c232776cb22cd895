package fusefs

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
)

func (m *testMount) events(t *testing.T, req mountcall.LogRequest) ([]mountcall.Event, error) {
	reply, err := mountcall.Log.Do(t.Context(), mountcall.Mount{Dir: m.dir}, req)
	slices.Reverse(reply.Events)
	return reply.Events, err
}

// logText returns the action, paths and size of each event, oldest first, or the kind of the error.
func (m *testMount) logText(t *testing.T, req mountcall.LogRequest) string {
	events, err := m.events(t, req)
	if err != nil {
		return errs.KindOf(err).Error()
	}
	var lines []string
	for _, e := range events {
		text := changeText(mountcall.Change{Action: e.Action, Old: e.Old, New: e.New})
		lines = append(lines, fmt.Sprint(text, " ", cmp.Or(e.New, e.Old).Size))
	}
	return strings.Join(lines, "; ")
}

func TestLog(t *testing.T) {
	m := mount(t)
	for i, c := range []struct {
		script, path string
		deleted      bool
		want         string
	}{
		{"echo 1 >f; cat f; echo 22 >f; (echo 3; echo 4) >>f; chmod 600 f; touch f; ln f g", "f", false,
			"added f 2; modified f 3; modified f 7; changed f 7; changed f 7"},
		{"mkdir -p a b/c; echo 1 >a/f; mv a/f a/g; mv a/g b/c/h; echo 22 >b/c/h; mv b e", "e/c/h", false,
			"added a/f 2; renamed a/f a/g 2; renamed a/g b/c/h 2; modified b/c/h 3; renamed b/c/h e/c/h 3"},
		{"echo 1 >f; sed -i s/1/22/ f; mv f g", "g", false, "added f 2; modified f 3; renamed f g 3"},
		{"echo 1 >f; mv f g", "f", false, "added f 2; renamed f g 2"},
		{"mkdir a; echo 1 >a/f; mv a b", "a/f", false, "added a/f 2; renamed a/f b/f 2"},
		{"mkdir a; echo 1 >a/f; rm -r a", "a/f", false, "added a/f 2; removed a/f 2"},
		{"ln -s a l; ln -sf bb l", "l", false, "added l 1; modified l 2"},
		{"echo 1 >f; rm f; echo 22 >f", "f", false, "added f 2; removed f 2; added f 3"},
		{"mkdir a; echo >a/f; mv a b; echo 1 >b/f", "b", false,
			"added a 0; added a/f 1; renamed a b 0; modified b/f 2"},
		{":", "f", false, "not found"},
		{"mkdir -p a/b; echo 1 >a/b/f; mv a/b a/c; echo 22 >a/c/f; mv a/c/f a/g; rmdir a/c; mv a/g g", "a", false,
			"added a 0; added a/b 0; added a/b/f 2; renamed a/b a/c 0; modified a/c/f 3; renamed a/c/f a/g 3; " +
				"removed a/c 0; removed a/g 3"},
		{"mkdir a; echo 1 >a/f; touch g h i j; rm -r a g h; touch g; echo 22 >h; rm h; mv i j", ".", true,
			"removed a/f 2; removed a 0; removed h 3"},
	} {
		dir := fmt.Sprint("case", i)
		m.sh(t, "mkdir "+dir+"; cd "+dir+"; "+c.script)
		got := m.logText(t, mountcall.LogRequest{Path: strings.TrimSuffix(dir+"/"+c.path, "/."), Deleted: c.deleted})
		if got = strings.ReplaceAll(got, dir+"/", ""); got != c.want {
			t.Errorf("%s\n got: %s\nwant: %s", c.script, got, c.want)
		}
	}
}

func TestLogBoundsAndAuthors(t *testing.T) {
	m := mount(t)
	m.sh(t, "chmod 777 .")
	m.expect(t, asAnn, "umask 0; echo 1 >f; chmod 667 f", "")
	m.expect(t, asBob, "echo 22 >f; mv f g", "")
	m.sh(t, "truncate -s 9 g")
	m.expect(t, asAnn, "rm g", "")
	events, err := m.events(t, mountcall.LogRequest{Path: "g"})
	must(t, err)
	var users []uint32
	for _, e := range events {
		if e.Author.Node != m.store.Self() || e.Author.UID == nil {
			t.Fatalf("the author of %+v", e)
		}
		users = append(users, *e.Author.UID)
	}
	if want := []uint32{1001, 1001, 1002, 1002, 0, 1001}; !slices.Equal(users, want) {
		t.Fatalf("the users are %v, want %v", users, want)
	}
	for _, path := range []string{"g", "."} {
		for req, want := range map[mountcall.LogRequest]string{
			{Path: path, Limit: 2}: "modified g 9; removed g 9",
			{Path: path, Since: events[2].Time, Until: events[3].Time}: "modified f 3; renamed f g 3",
			{Path: path, Since: events[0].Time, Until: events[1].Time}: "added f 2; changed f 2",
			{Path: path, Until: 1}: "",
		} {
			if got := m.logText(t, req); got != want {
				t.Errorf("%+v: got %q, want %q", req, got, want)
			}
		}
	}
}

// Where only some moments are retained, the log has what differs between them.
func TestLogOfThinnedHistory(t *testing.T) {
	m := mount(t)
	m.sh(t, `mkdir d; cd d; echo 1 >f; echo 22 >f; cat f; touch gone; mkdir ../@snapshots/a
		echo 333 >f; echo 4444 >f; rm gone; touch brief; rm brief; mkdir ../@snapshots/b
		mv f g; mv g h; mkdir ../@snapshots/c`)
	m.store.ExpireHistory()
	for range 2 {
		for req, want := range map[mountcall.LogRequest]string{
			{Path: "d/h"}:              "added d/f 3; modified d/f 5; renamed d/f d/h 5",
			{Path: "d", Deleted: true}: "removed d/gone 0",
		} {
			if got := m.logText(t, req); got != want {
				t.Errorf("%+v: got %q, want %q", req, got, want)
			}
		}
		m.store.GC()
	}
}
