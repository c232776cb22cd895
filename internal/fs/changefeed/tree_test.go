package changefeed

import (
	"path"
	"testing"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/ids"
)

// at returns a directory entry.
func at(dir ids.Ino, name string) *dentry {
	return &dentry{Parent: dir, Name: []byte(name)}
}

// The root is 10 and has the directory 11, "sub", with the file 12, "f". 20 is a directory
// elsewhere.
func TestWatchTree(t *testing.T) {
	type step struct {
		c       change
		want    string // event, path and new path
		unknown ids.Ino
	}
	create := func(ino ids.Ino, dir bool, to *dentry, want string) step {
		return step{c: change{What: mountcall.WatchCreate, Ino: ino, Dir: dir, To: to}, want: want}
	}
	rename := func(ino ids.Ino, dir bool, from, to *dentry, replaced ids.Ino, want string) step {
		return step{
			c: change{
				What: mountcall.WatchRename, Ino: ino, Dir: dir, From: from, To: to, Replaced: replaced,
			}, want: want,
		}
	}
	written := func(ino ids.Ino, want string) step {
		return step{c: change{What: mountcall.WatchWrite, Ino: ino}, want: want}
	}
	linked := step{c: change{What: mountcall.WatchLink, Ino: 12, To: at(10, "g")}, want: "link top/g "}
	remove := func(ino ids.Ino, from *dentry, want string) step {
		return step{c: change{What: mountcall.WatchRemove, Ino: ino, From: from}, want: want}
	}
	learn := rename(21, true, at(20, "d"), at(11, "d"), 0, "create top/sub/d ")
	learn.unknown = 21
	for name, steps := range map[string][]step{
		"below": {create(13, true, at(11, "d"), "create top/sub/d "),
			create(14, false, at(13, "x"), "create top/sub/d/x "), written(14, "write top/sub/d/x ")},
		"elsewhere": {create(13, false, at(20, "x"), ""), written(13, ""), written(20, ""),
			remove(13, at(20, "x"), "")},
		"the root": {written(10, "write top ")},
		"moves": {rename(11, true, at(10, "sub"), at(10, "new"), 0, "rename top/sub top/new"),
			written(12, "write top/new/f ")},
		"replaces": {create(13, false, at(10, "x"), "create top/x "),
			rename(13, false, at(10, "x"), at(11, "f"), 12, "rename top/x top/sub/f"), written(12, ""),
			written(13, "write top/sub/f ")},
		"exchanges": {create(13, false, at(10, "x"), "create top/x "),
			rename(13, false, at(10, "x"), at(11, "f"), 0, "rename top/x top/sub/f"),
			rename(12, false, at(11, "f"), at(10, "x"), 0, "rename top/sub/f top/x"), written(12, "write top/x "),
			written(13, "write top/sub/f ")},
		"comes": {rename(13, false, at(20, "x"), at(11, "x"), 0, "create top/sub/x "),
			written(13, "write top/sub/x ")},
		"directory moved in": {learn},
		"moved out, changed, moved back": {
			rename(11, true, at(10, "sub"), at(20, "sub"), 0, "remove top/sub "), written(12, ""),
			create(13, true, at(11, "d"), ""), create(14, false, at(13, "x"), ""),
			rename(11, true, at(20, "sub"), at(10, "back"), 0, "create top/back "), written(14, "write top/back/d/x "),
		},
		"first link removed": {linked, remove(12, at(11, "f"), "remove top/sub/f "), written(12, "write top/g "),
			remove(12, at(10, "g"), "remove top/g "), written(12, "")},
		"second link removed": {linked, remove(12, at(10, "g"), "remove top/g "), written(12, "write top/sub/f ")},
	} {
		t.Run(name, func(t *testing.T) {
			tree := newTree(10)
			tree.known[10], tree.known[11] = true, true
			tree.add(11, link{10, "sub"})
			tree.add(12, link{11, "f"})
			for i, s := range steps {
				e, unknown := tree.apply(&s.c)
				got := ""
				if len(e.Names) > 0 {
					got = e.What + " " + path.Join("top", string(e.Names[0].Path)) + " "
					if e.What == mountcall.WatchRename {
						got += path.Join("top", string(e.Names[1].Path))
					}
				}
				if got != s.want || unknown != s.unknown {
					t.Errorf("step %d: %q, and %d is unknown; want %q and %d", i, got, unknown, s.want, s.unknown)
				}
			}
		})
	}
}
