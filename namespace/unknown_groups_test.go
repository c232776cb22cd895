package namespace

import "testing"

// A user gains nothing by hiding a group that has fewer rights than others.
func TestUnknownGroups(t *testing.T) {
	for _, c := range []struct {
		mode, uid, gid uint32
		want           bool
	}{
		{0o644, 2, 2, true}, {0o604, 2, 2, false}, {0o604, 1, 2, true}, {0o640, 2, 2, false}, {0o640, 2, 1, true},
	} {
		p := Permission{UID: 1, GID: 1, bits: c.mode}
		if got := p.Allows(c.uid, []uint32{UnknownGroups, c.gid}, MayRead); got != c.want {
			t.Errorf("mode %o, user %d:%d: allowed is %v", c.mode, c.uid, c.gid, got)
		}
	}
}
