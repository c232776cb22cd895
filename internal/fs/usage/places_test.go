package usage

import (
	"slices"
	"testing"

	"dfs/namespace"
)

func TestQuotas(t *testing.T) {
	w := newWorld(t)
	w.mkdir(0, "/home", "/open")
	w.mkdir(ann, "/home/ann", "/home/ann/src", "/home/ann/src/x")
	w.mkdir(bob, "/home/bob", "/open/bob")
	w.chmod("/home", 0o711)
	w.chmod("/open/bob", 0o700)
	for _, p := range []string{"/", "/home/ann", "/home/bob", "/open/bob"} {
		w.must(namespace.SetQuota{Dir: w.ino(p), Limits: namespace.Limits{Files: 9}})
	}
	confined := w.query(Root, "/home/ann/src/x")
	confined.Root = w.ino("/home/ann/src")
	confined.Base = confined.Root
	for i, c := range []struct {
		q    Query
		want []string
	}{
		{w.query(Root, "/"), []string{".", "home/ann", "home/bob", "open/bob"}},
		{w.query(user(ann), "/"), []string{".", "home/ann"}},
		{w.query(user(bob), "/home/ann/src"), []string{".", "home/ann"}},
		{confined, []string{"..", ".."}},
	} {
		var got []string
		for _, q := range check(NewFinder(w.names(), c.q)).Quotas() {
			got = append(got, q.String())
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("case %d: %q, want %q", i, got, c.want)
		}
	}
}
