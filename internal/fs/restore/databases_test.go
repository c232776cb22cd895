package restore

import (
	"strings"
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// page is the contents of a small database, and otherPage is what becomes of it.
var (
	page      = "database-format\x00" + strings.Repeat("1", sectorSize-magicSize)
	otherPage = "database-format\x00" + strings.Repeat("2", sectorSize-magicSize)
)

// runProgram is run for one process. It also knows "more PATH TEXT", which appends through the descriptor of the
// last write. PAGE and OTHER stand for page and otherPage, and BIN for a short binary record.
func (w *world) runProgram(process uint32, script string) hlc.Timestamp {
	script = strings.NewReplacer("PAGE", page, "OTHER", otherPage, "BIN", "\x00record").Replace(script)
	for command := range strings.SplitSeq(script, ";") {
		if args := strings.Fields(command); args[0] == "more" {
			ino := w.InoAt(w.t, args[1])
			w.Must(w.DataShard(ino), contents.Append{Ino: ino}.Encode(), []byte(args[2]))
		} else {
			w.RunAs(w.t, ids.Author{Node: w.Self(), Process: process}, command)
		}
	}
	return w.Mark()
}

// A single file is restored only if the files that belong to it are what they were.
func TestCompanions(t *testing.T) {
	for name, c := range map[string]struct {
		before, after, path, to string
		refused                 bool
	}{
		"a log has been applied":    {"write db PAGE; write db.wal 1", "write db OTHER; rm db.wal", "db", "", true},
		"a log has appeared":        {"write db PAGE", "write db OTHER; write db-wal 3", "db", "", true},
		"only the log has grown":    {"write db PAGE; write db_j 1", "more db_j 2", "db", "", true},
		"both were removed":         {"write db PAGE; write db-wal 2", "rm db-wal; rm db", "db", "", true},
		"the log alone":             {"write db PAGE; write db-wal 2", "write db OTHER; write db-wal 3", "db-wal", "", true},
		"a copy would lack the log": {"write db PAGE; write db.wal 1", "write other 1", "db", "copy", true},
		"a copy would get a log":    {"write db PAGE", "write copy.wal 1", "db", "copy", true},
		"the log is unchanged":      {"write db PAGE; write db-wal 2", "rm db", "db", "", false},
		"the log is empty":          {"write db PAGE", "write db OTHER; write db-journal", "db", "", false},
		"a backup copy":             {"write db PAGE", "write db OTHER; write db.bak OTHER", "db", "", false},
		"another database":          {"write db PAGE; write db2 PAGE", "write db OTHER; write db2 OTHER", "db", "", false},
		"a text and its patch":      {"write a.c 1", "write a.c 2; write a.c.rej 3", "a.c", "", false},

		"written in turns":       {"write a BIN; write b BIN", "more a 1; more b 2", "a", "", true},
		"one within the other":   {"write a BIN", "write b BIN; more a 1", "a", "", false},
		"a text log in turns":    {"write a BIN; write b 1", "more a 1; more b 2", "a", "", false},
		"reopened for each turn": {"write a BIN; write b BIN", "write a BIN1; write b BIN2", "a", "", false},

		"a checkpoint": {
			"write db.script 1; write db.log 2", "write db.new 3; mv db.new db.script; rm db.log", "db.script", "", true,
		},
		"a compaction":     {"write 3.log BIN", "write 5.table BIN; rm 3.log", "3.log", "", true},
		"two replacements": {"write a BIN; write b BIN", "write t BIN1; mv t a; write t BIN2; mv t b", "b", "", false},
		"a temporary file": {"write a.txt 1; write a.tmp 2", "mv a.tmp a.txt", "a.txt", "", false},
		"a swap file":      {"write a.txt 1; write .a.txt.swp 2", "write a.txt 2; rm .a.txt.swp", "a.txt", "", false},
	} {
		w := newWorld(t)
		req := request{Path: c.path, To: c.to, At: w.runProgram(77, c.before)}
		w.runProgram(77, c.after)
		tree := w.tree(".")
		err := w.restore(0, req, nil)
		if refused := errs.KindOf(err) == errs.Busy && w.tree(".") == tree; refused != c.refused || !refused && err != nil {
			t.Errorf("%s: %v, want a refusal: %v", name, err, c.refused)
		}
		req.Force = true
		if c.refused && w.restore(0, req, nil) != nil {
			t.Errorf("%s: the restore cannot be forced", name)
		}
	}
}

// logHead begins like the write-ahead log of SQLite.
const logHead = "\x37\x7f\x06\x82\x00\x2d\xe2\x18\x00\x00\x10\x00\x00\x00\x00\x00" +
	"saltsaltchecksum\x00\x00\x00\x02\x00\x00\x00\x02"

// A file that is named after another one stops the restore of either only if it looks like a log. Each
// command has its own process here.
func TestLookalikes(t *testing.T) {
	t.Parallel()
	fill := strings.NewReplacer(
		"LOG", logHead,
		"TAR1", "first-member"+strings.Repeat("\x00", sectorSize-12),
		"TAR2", "other-member"+strings.Repeat("\x00", 2*sectorSize-12),
		"EDITED", "yet-a-member"+strings.Repeat("\x00", sectorSize-12),
		"XZ", "\xfd7zXZ\x00"+strings.Repeat("\x00\x01", 20),
		"CIPHER", strings.Repeat("\x00"+strings.Repeat("\xa7", 127), 4),
		"SUM", strings.Repeat("0f", 32),
	)
	for name, c := range map[string]struct {
		before, after, path, locked string
		refused                     bool
	}{
		"a log":                     {"write f PAGE", "write f OTHER; write f.copy LOG", "f", "", true},
		"a log of a removed file":   {"write f PAGE", "write f-wal LOG; rm f", "f", "", true},
		"a log that was removed":    {"write f PAGE; write f-wal LOG", "rm f-wal; rm f", "f", "", true},
		"a log of a locked file":    {"write f PAGE; write f-wal LOG", "rm f-wal", "f-wal", "f", true},
		"a copy of a later version": {"write f TAR1", "write f TAR2; write f.copy TAR2; rm f", "f", "", false},
		"a copy of the present":     {"write f TAR1", "write f.copy TAR2; write f TAR2", "f", "", false},
		"a copy that was edited":    {"write f TAR1", "write f.copy EDITED; rm f", "f", "", false},
		"a file after the removal":  {"write f TAR1", "rm f; write f.copy TAR2", "f", "", false},
		"the copy itself":           {"write f TAR1; write f.1 TAR1; write f TAR2", "rm f.1; rm f", "f.1", "", false},
		"a compressed copy":         {"write f TAR1", "write f.xz XZ; rm f", "f", "", false},
		"an encrypted copy":         {"write f TAR2", "write f.gpg CIPHER; rm f", "f", "", false},
		"a checksum":                {"write f PAGE; write f.sha256 SUM", "rm f.sha256; rm f", "f", "", false},
		"a short note":              {"write f PAGE", "write f.copy todo; rm f", "f", "", false},
		"a copy of a locked file":   {"write f PAGE; write f.copy PAGE", "rm f.copy", "f.copy", "f", false},
		"a dump of a locked file":   {"write f PAGE; write f.sql SUM", "write f.sql SUMSUM", "f.sql", "f", false},
		"a directory beside a lock": {"write f PAGE; mkdir f.d", "rm f.d", "f.d", "f", false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // a refusal for a lock waits for lockPatience
			w := newWorld(t)
			process := uint32(100)
			run := func(script string) (at hlc.Timestamp) {
				for command := range strings.SplitSeq(script, ";") {
					process++
					at = w.runProgram(process, fill.Replace(command))
				}
				return at
			}
			req := request{Path: c.path, At: run(c.before)}
			run(c.after)
			if c.locked != "" {
				w.lock(c.locked, false)
			}
			err := w.restore(0, req, nil)
			if refused := errs.KindOf(err) == errs.Busy; refused != c.refused || !refused && err != nil {
				t.Errorf("%v, want a refusal: %v", err, c.refused)
			}
		})
	}
}

// The output that another program has removed is no log of its source.
func TestRemovedOutputIsNoCompanion(t *testing.T) {
	w := newWorld(t)
	w.runProgram(1, "write a.c 1")
	at := w.runProgram(2, "write a.o BIN")
	w.runProgram(1, "write a.c 2")
	w.runProgram(3, "rm a.o")
	if err := w.restore(0, request{Path: "a.c", At: at}, nil); err != nil {
		t.Error(err)
	}
}

// A small locked file of any name protects the binary files below its directory.
func TestLockFileAboveThePath(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	at := w.runProgram(77, "write in-use 77; mkdir d; write d/data PAGE; write d/text old")
	w.runProgram(77, "write d/data OTHER; write d/text new")
	w.lock("in-use", false)
	if err := w.restore(0, request{Path: "d/data", At: at}, nil); errs.KindOf(err) != errs.Busy {
		t.Error(err)
	}
	if err := w.restore(0, request{Path: "d/text", At: at}, nil); err != nil {
		t.Errorf("a text: %v", err)
	}
	w.Must(ids.Namespace, namespace.SetAttr{Ino: ids.RootIno, Valid: namespace.AttrMode, Mode: 0o1777}.Encode())
	if err := w.restore(0, request{Path: "d/data", At: at}, nil); err != nil {
		t.Errorf("below a directory that all users share: %v", err)
	}
}

// A lock on a large file protects a binary file beside it only while that is open.
func TestLockBesideOpenFile(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	req := request{Path: "data", At: w.runProgram(77, "write readers PAGE; write data PAGE")}
	w.runProgram(77, "write data OTHER")
	w.lock("readers", false)
	h := w.fs.NewHandle(&vfs.File{Ino: w.InoAt(t, "data")}, 0)
	if err := w.restore(0, req, nil); errs.KindOf(err) != errs.Busy {
		t.Errorf("while it is open: %v", err)
	}
	w.fs.Release(h, func() {})
	if err := w.restore(0, req, nil); err != nil {
		t.Errorf("once it is closed: %v", err)
	}
}

// A rollback that spares a path still keeps a database together, and still respects a lock on that path.
func TestSparedPartOfDatabase(t *testing.T) {
	t.Parallel()
	for spared, refused := range map[string]bool{"d/db-wal": true, "d/in-use": true, "d/notes": false} {
		w := newWorld(t)
		at := w.runProgram(77, "mkdir d; write d/db PAGE")
		w.runProgram(77, "write d/db OTHER; write "+spared+" 3")
		if spared == "d/in-use" {
			w.lock(spared, false)
		}
		tree := w.tree("d")
		err := w.restore(0, request{Path: "d", At: at, Spare: []string{spared}}, nil)
		if refused != (errs.KindOf(err) == errs.Busy && w.tree("d") == tree) || !refused && err != nil {
			t.Errorf("with %s spared: %v, want a refusal: %v", spared, err, refused)
		}
	}
}
