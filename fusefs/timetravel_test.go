package fusefs

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// timestamp returns the current time in @t= syntax. Subsequent operations get later timestamps.
func (m *testMount) timestamp() string {
	at := m.store.Physical()
	return fmt.Sprintf("%d.%09d", at/1e9, at%1e9)
}

// createHistory builds a tree and then changes most of it. It returns a timestamp in between.
func (m *testMount) createHistory(t testing.TB) (then string) {
	t.Helper()
	m.sh(t, `mkdir -p src/a/b src/c
		echo one >src/one; echo two >src/a/two; echo three >src/a/b/three
		ln src/one src/c/hard; ln -s ../one src/a/soft; mkfifo src/pipe
		chmod 600 src/a/two; touch -d 2001-02-03T04:05:06.789 src/c/hard`)
	must(t, unix.Setxattr(filepath.Join(m.dir, "src/one"), "user.colour", []byte("green"), 0))
	then = m.timestamp()
	m.sh(t, `echo ONE, longer >src/one; rm src/a/two; mv src/a/b src/c/b; mkdir src/a/b; echo new >src/a/b/new
		chmod 755 src/a; rm src/pipe src/a/soft`)
	must(t, unix.Setxattr(filepath.Join(m.dir, "src/one"), "user.colour", []byte("red"), 0))
	return then
}

func TestTimeTravel(t *testing.T) {
	m := mount(t)
	then := m.createHistory(t)
	past := "src/@t=" + then
	script := func(dir string) string {
		return fmt.Sprintf(`cd %s; find . | LC_ALL=C sort; cat one a/two a/b/three a/soft; `+
			`stat -c '%%a %%s %%h' one a/two; stat -c %%y one`, dir)
	}
	want := `.
./a
./a/b
./a/b/three
./a/soft
./a/two
./c
./c/hard
./one
./pipe
one
two
three
one
644 4 2
600 4 1
2001-02-03 04:05:06.789000000 `
	for _, dir := range []string{past, "@t=" + then + "/src", "src@t=" + then, past + "/a/.."} {
		if got := m.sh(t, script(dir)); !strings.HasPrefix(got, want) {
			t.Errorf("%s:\n%s\nwant\n%s", dir, got, want)
		}
	}
	if got := m.sh(t, "cat src/one@t="+then+" src/a/two@t="+then); got != "one\ntwo" {
		t.Errorf("FILE@t=: %q", got)
	}
	value := make([]byte, 10)
	if n, err := unix.Getxattr(filepath.Join(m.dir, past, "one"), "user.colour", value); err != nil ||
		string(value[:n]) != "green" {
		t.Errorf("historical xattr = %q, %v", value[:n], err)
	}
	// These tools compare inode numbers while they walk a tree.
	m.sh(t, "mkdir out; cp -a "+past+" out/copy; diff -r "+past+" out/copy 2>&1 | grep -v 'is a fifo' || true; "+
		"[ -z \"$(diff -r "+past+" out/copy 2>&1 | grep -v 'is a fifo')\" ]")
	walk := "cd " + past + "/a/b; /bin/pwd; cd -P ../..; ls; cd -P ..; /bin/pwd; cat one"
	if got := m.sh(t, walk); got != m.dir+"/"+past+"/a/b\na\nc\none\npipe\n"+m.dir+"/src\nONE, longer" {
		t.Errorf("cd .. from a historical directory:\n%s", got)
	}
	if got := m.sh(t, "ls -lR "+past+" >/dev/null; find "+past+" -type f | wc -l"); got != "4" {
		t.Errorf("find -type f: %s files, want 4", got)
	}
	if names, err := os.ReadDir(filepath.Join(m.dir, "src")); err != nil || strings.Contains(fmt.Sprint(names), "@") {
		t.Errorf("listing includes time-travel names: %v, %v", names, err)
	}
}

// Historical inode numbers differ from live ones, agree across mounts, and preserve hard links.
func TestHistoricalInodeNumbers(t *testing.T) {
	m := mount(t)
	then := m.createHistory(t)
	p := func(name string) string { return filepath.Join(m.dir, "src/@t="+then, name) }
	one, hard, live := stat(t, p("one")), stat(t, p("c/hard")), stat(t, filepath.Join(m.dir, "src/one"))
	if one.Ino != hard.Ino || one.Ino == live.Ino || one.Ino>>63 != 1 {
		t.Errorf("inode numbers: historical %#x and %#x, live %#x", one.Ino, hard.Ino, live.Ino)
	}
	entries := m.sh(t, "ls -i src/@t="+then+"/one")
	if !strings.HasPrefix(entries, fmt.Sprint(one.Ino)) {
		t.Errorf("ls -i reports %s, stat %d", entries, one.Ino)
	}
	other := remount(t, m.store)
	again := stat(t, filepath.Join(other.dir, "src/@t="+then, "one"))
	if again.Ino != one.Ino {
		t.Errorf("inode number on another mount = %#x, want %#x", again.Ino, one.Ino)
	}
}

// U4: history is read-only.
func TestHistoryIsReadOnly(t *testing.T) {
	m := mount(t)
	then := m.createHistory(t)
	p := func(name string) string { return filepath.Join(m.dir, "src/@t="+then, name) }
	live := func(name string) string { return filepath.Join(m.dir, "src", name) }
	open := func(path string, flags int) error {
		fd, err := unix.Open(path, flags, 0o644)
		if err == nil {
			unix.Close(fd)
		}
		return err
	}
	for what, err := range map[string]error{
		"create":           open(p("new"), unix.O_CREAT|unix.O_WRONLY),
		"open to write":    open(p("one"), unix.O_WRONLY),
		"open to append":   open(p("one"), unix.O_RDWR|unix.O_APPEND),
		"open to truncate": open(p("one"), unix.O_RDONLY|unix.O_TRUNC),
		"FILE@t=":          open(live("one@t="+then), unix.O_WRONLY),
		"tmpfile":          open(p("a"), unix.O_TMPFILE|unix.O_RDWR),
		"truncate":         unix.Truncate(p("one"), 0),
		"chmod":            os.Chmod(p("one"), 0o600),
		"chown":            os.Chown(p("one"), 1, 1),
		"utimes":           os.Chtimes(p("one"), time.Now(), time.Now()),
		"mkdir":            os.Mkdir(p("x"), 0o755),
		"mknod":            unix.Mknod(p("x"), unix.S_IFIFO, 0),
		"symlink":          os.Symlink("x", p("x")),
		"unlink":           unix.Unlink(p("one")),
		"rmdir":            unix.Rmdir(p("c")),
		"rename":           os.Rename(p("one"), p("two")),
		"rename out":       os.Rename(p("one"), live("x")),
		"rename in":        os.Rename(live("one"), p("x")),
		"rename @t=":       os.Rename(live("@t="+then), live("x")),
		"remove @t=":       unix.Rmdir(live("@t=" + then)),
		"remove history":   unix.Rmdir(live("@history")),
		"remove FILE@t=":   unix.Unlink(live("one@t=" + then)),
		"link in":          os.Link(live("one"), p("x")),
		"setxattr":         unix.Setxattr(p("one"), "user.a", nil, 0),
		"removexattr":      unix.Removexattr(p("one"), "user.colour"),
		"in history":       os.Mkdir(live("@history/x"), 0o755),
		"in @history/NAME": os.Mkdir(live("@history/one/x"), 0o755),
	} {
		wantErrno(t, what, err, unix.EROFS)
	}
	wantErrno(t, "link out", os.Link(p("one"), live("x")), unix.EXDEV)
}

// A time-travel name that cannot be resolved returns ENOENT, and the reason is logged.
func TestUnresolvableTimeTravelNames(t *testing.T) {
	m := mount(t)
	before := m.timestamp()
	must(t, os.Mkdir(filepath.Join(m.dir, "young"), 0o755))
	for name, reason := range map[string]string{
		"@t=soon":                  "is not a valid time",
		"@t=2999-01-01":            "outside the years",
		"@t=2200-01-01":            "is in the future",
		"@t=2001-01-01":            "history begins at",
		"@v=9.9":                   "no version 9.9",
		"@t=v=9.9":                 "no version 9.9",
		"none@t=" + m.timestamp():  "did not exist at",
		"young/@t=" + before:       "the directory did not exist",
		"@GMT-2001.01.01-00.00.00": "history begins at",
	} {
		_, err := os.Stat(filepath.Join(m.dir, name))
		wantErrno(t, name, err, unix.ENOENT)
		if !strings.Contains(m.log.String(), reason) {
			t.Errorf("%s: log lacks %q:\n%s", name, reason, m.log)
		}
	}
	_, err := os.Stat(filepath.Join(m.dir, "young/@snapshots/none"))
	wantErrno(t, "a snapshot that does not exist", err, unix.ENOENT)
	began := time.Now()
	for range 100 {
		_, _ = os.Stat(filepath.Join(m.dir, "@t=again"))
	}
	const burst = 20 // and then one line a second
	n := len(regexp.MustCompile(`(?m)^.*again`).FindAllString(m.log.String(), -1))
	if n > burst+int(time.Since(began)/time.Second) {
		t.Errorf("a repeated failure was logged %d times", n)
	}
}

func TestTimeTravelByVersionAndZone(t *testing.T) {
	zone := time.FixedZone("east", 3*3600)
	m := mount(t, func(c *Config) { c.Zone = zone })
	write(t, filepath.Join(m.dir, "f"), "first")
	st := stat(t, filepath.Join(m.dir, "f"))
	ino := ids.Ino(st.Ino)
	res := m.store.Must(m.store.DataShard(ino), contents.Write{Ino: ino}.Encode(), []byte("SECOND"))
	m.store.Must(m.store.DataShard(ino), contents.Write{Ino: ino}.Encode(), []byte("THIRD."))
	for name, want := range map[string]string{
		fmt.Sprintf("f@v=%v", res.Version):                                                "SECOND",
		fmt.Sprintf("@v=%v/f", res.Version):                                               "SECOND",
		fmt.Sprintf("@t=v=%v/f", res.Version):                                             "SECOND",
		"f@t=" + res.Timestamp.Time().In(zone).Format("2006-01-02T15:04:05.000000000"):    "SECOND",
		"f@t=" + (res.Timestamp - 1).Time().Format("2006-01-02T15:04:05.000000000Z07:00"): "first",
		"f@t=" + res.Timestamp.Time().In(time.FixedZone("",
			-7200)).Format("2006-01-02T15:04:05.000000000Z07:00"): "SECOND",
		"f@t=-0s": "THIRD.",
	} {
		if got := read(t, filepath.Join(m.dir, name)); got != want {
			t.Errorf("%s: %q, want %q", name, got, want)
		}
	}
}

// U3: an open historical file or directory does not change, even if opened by a relative time.
func TestOpenHistoricalFileIsStable(t *testing.T) {
	m := mount(t)
	p := func(name string) string { return filepath.Join(m.dir, name) }
	write(t, p("f"), "then")
	f, err := os.Open(p("@t=-0s/f"))
	must(t, err)
	defer f.Close()
	d, err := os.Open(p("@t=-0s"))
	must(t, err)
	defer d.Close()
	write(t, p("f"), "now, and longer")
	write(t, p("g"), "new")
	buf := make([]byte, 100)
	if n, _ := f.ReadAt(buf, 0); string(buf[:n]) != "then" {
		t.Errorf("U3: open historical file contains %q", buf[:n])
	}
	if names, err := d.Readdirnames(-1); err != nil || fmt.Sprint(names) != "[f]" {
		t.Errorf("U3: open historical directory lists %v, %v", names, err)
	}
}

// versions returns the contents of each version in dir/@history/name, oldest first.
func (m *testMount) versions(t testing.TB, dir, name string) (all []string) {
	t.Helper()
	versionDir := filepath.Join(m.dir, dir, "@history", name)
	names, err := os.ReadDir(versionDir)
	must(t, err)
	last := ""
	for _, e := range names {
		if e.Name() <= last {
			t.Errorf("%s comes after %s", e.Name(), last)
		}
		last = e.Name()
		info, err := e.Info()
		must(t, err)
		text := ""
		if info.Mode().IsRegular() {
			text = read(t, filepath.Join(versionDir, e.Name()))
			if int64(len(text)) != info.Size() {
				t.Errorf("%s: size %d, %d bytes", e.Name(), info.Size(), len(text))
			}
		}
		all = append(all, text)
	}
	return all
}

func TestHistory(t *testing.T) {
	m := mount(t)
	dir := filepath.Join(m.dir, "d")
	must(t, os.Mkdir(dir, 0o755))
	p := func(name string) string { return filepath.Join(dir, name) }
	f, err := os.Create(p("f"))
	must(t, err)
	for _, text := range []string{"a", "b", "c"} { // one run of three writes
		_, err := f.WriteString(text)
		must(t, err)
	}
	must(t, f.Close())
	write(t, p("f"), "second")
	must(t, os.Chtimes(p("f"), time.Unix(1e9, 5), time.Unix(1e9, 5))) // creates no version
	must(t, os.Remove(p("f")))
	write(t, p("tmp"), "third, moved in")
	must(t, os.Rename(p("tmp"), p("f")))
	must(t, os.Truncate(p("f"), 5))
	versions := func(name string) []string { return m.versions(t, "d", name) }
	// HI1: one version for each run of writes.
	if got := fmt.Sprintf("%q", versions("f")); got != `["abc" "second" "third, moved in" "third"]` {
		t.Errorf("HI1: versions of f: %s", got)
	}
	if got := fmt.Sprintf("%q", versions("tmp")); got != `["third, moved in"]` {
		t.Errorf("versions of tmp: %s", got)
	}
	names, err := os.ReadDir(p("@history"))
	must(t, err)
	if fmt.Sprint(names) != "[d f/ d tmp/]" {
		t.Errorf("@history lists %v", names)
	}
	must(t, os.Mkdir(p("sub"), 0o755))
	write(t, p("sub/x"), "x")
	if got := m.sh(t, "ls d/@history/sub/*"); got != "" && !strings.Contains(got, "x") {
		t.Errorf("versions of a directory: %q", got)
	}
	_, err = os.Stat(p("@history/never"))
	wantErrno(t, "history of an unknown name", err, unix.ENOENT)
	_, err = os.Stat(p("@history/f/x"))
	wantErrno(t, "invalid version name", err, unix.ENOENT)
	write(t, p("empty"), "")
	if got := fmt.Sprintf("%q", versions("empty")); got != `[""]` {
		t.Errorf("versions of an empty file: %s", got)
	}
	// History does not appear in live listings.
	if got := m.sh(t, "ls d; find d -name '*history*'"); got != "empty\nf\nsub" {
		t.Errorf("listing: %q", got)
	}
}

// HI1: only content changes create versions. Setting times or a quota does not, even after the
// surrounding history has expired.
func TestTouchMakesNoVersion(t *testing.T) {
	m := mount(t)
	write(t, filepath.Join(m.dir, "f"), "text")
	names := func() string { return m.sh(t, "ls @history/f") }
	was := names()
	f, err := os.OpenFile(filepath.Join(m.dir, "f"), os.O_RDWR, 0)
	must(t, err)
	must(t, f.Close())
	for i, how := range []string{
		"touch f", "touch -m f", "touch -a f", "touch -d 2001-02-03 f", "touch -m -d 2001-02-04 f", "truncate -s 4 f",
	} {
		m.sh(t, how+fmt.Sprintf("; mkdir @snapshots/s%d", i))
		if got := names(); got != was {
			t.Errorf("HI1: versions after %s = %q, want %q", how, got, was)
		}
	}
	ino := ids.Ino(stat(t, filepath.Join(m.dir, "f")).Ino)
	m.store.Must(m.store.DataShard(ino), contents.Charge{Quota: 7, Inos: []ids.Ino{ino}}.Encode())
	if got := names(); got != was {
		t.Errorf("HI1: versions after assigning a quota = %q, want %q", got, was)
	}
	m.store.ExpireHistory()
	if got := fmt.Sprintf("%q", m.versions(t, "", "f")); got != `["text"]` {
		t.Errorf("HI1: versions with only snapshots retained = %s", got)
	}
}

// HI1: a failed operation does not start a run. Otherwise the next write would join the previous
// run, whose version would be lost.
func TestFailureBeginsNoRun(t *testing.T) {
	m := mount(t)
	for what, change := range map[string]func(fd int) error{
		"fallocate": func(fd int) error { return unix.Fallocate(fd, 0, 0, 100) },
		"ftruncate": func(fd int) error { return unix.Ftruncate(fd, 1) },
		"copy_file_range": func(fd int) error {
			from, to := int64(0), int64(3)
			_, err := unix.CopyFileRange(fd, &from, fd, &to, 2, 0)
			return err
		},
	} {
		write(t, filepath.Join(m.dir, what), "first")
		f, err := os.OpenFile(filepath.Join(m.dir, what), os.O_RDWR, 0)
		must(t, err)
		m.store.FailWith(func(sub ids.Subgroup, _ []byte) errs.Kind {
			if sub == ids.Namespace {
				return errs.OK
			}
			return errs.TooLarge
		})
		wantErrno(t, what, change(int(f.Fd())), unix.EFBIG)
		m.store.FailWith(nil)
		_, err = f.WriteAt([]byte("second"), 0)
		must(t, err)
		must(t, f.Close())
		if got := fmt.Sprintf("%q", m.versions(t, "", what)); got != `["first" "second"]` {
			t.Errorf("HI1: versions after a %s that failed: %s", what, got)
		}
	}
}

// HI1: writing and closing a file creates a version even while another handle keeps writing.
func TestVersionBetweenWrites(t *testing.T) {
	m := mount(t)
	f := m.openFile(t, "f", os.O_RDWR|os.O_APPEND)
	for _, text := range []string{"1", "2"} {
		_, err := f.WriteString(text)
		must(t, err)
	}
	write(t, filepath.Join(m.dir, "f"), "saved")
	for _, text := range []string{"3", "4"} {
		_, err := f.WriteString(text)
		must(t, err)
	}
	must(t, f.Close())
	if got := fmt.Sprintf("%q", m.versions(t, "", "f")); got != `["12" "saved" "saved34"]` {
		t.Errorf("HI1: versions: %s", got)
	}
}

// HI1: a remote write and close creates a version even while a local handle keeps writing.
func TestVersionOfOtherNodeBetweenWrites(t *testing.T) {
	m := mount(t)
	f := m.openFile(t, "f", os.O_RDWR|os.O_APPEND)
	_, err := f.WriteString("1")
	must(t, err)
	ino := ids.Ino(stat(t, filepath.Join(m.dir, "f")).Ino)
	shard := m.store.DataShard(ino)
	m.store.MustFrom(vfstest.Other, shard, contents.Begin(contents.Append{Ino: ino}.Encode()), []byte("2"))
	m.store.MustFrom(vfstest.Other, shard, contents.Closed{Inos: []ids.Ino{ino}}.Encode())
	for _, text := range []string{"3", "4"} {
		_, err := f.WriteString(text)
		must(t, err)
	}
	must(t, f.Close())
	if got := fmt.Sprintf("%q", m.versions(t, "", "f")); got != `["1" "12" "1234"]` {
		t.Errorf("HI1: versions: %s", got)
	}
}

// HI1: a report of another machine's write or close may arrive after this mount has begun to rewrite the file. It must
// not make a version of the half-written file.
func TestLateReportSplitsNoVersion(t *testing.T) {
	beginnings := map[string]func(*os.File) (*os.File, error){ // each returns the file through which to go on
		"O_TRUNC":   func(f *os.File) (*os.File, error) { return os.Create(f.Name()) },
		"ftruncate": func(f *os.File) (*os.File, error) { return f, f.Truncate(0) },
		"fallocate": func(f *os.File) (*os.File, error) { return f, unix.Fallocate(int(f.Fd()), 0, 0, 4) },
		"write": func(f *os.File) (*os.File, error) {
			_, err := f.WriteString("m")
			return f, cmp.Or(err, f.Sync())
		},
	}
	check := func(t *testing.T, m *testMount, report func()) {
		for name, begin := range beginnings {
			write(t, filepath.Join(m.dir, name), "")
			ino := ids.Ino(stat(t, filepath.Join(m.dir, name)).Ino)
			shard := m.store.DataShard(ino)
			f := m.openFile(t, name, os.O_WRONLY)
			m.store.MustFrom(vfstest.Other, shard, contents.Begin(contents.Write{Ino: ino}.Encode()), []byte("old"))
			f, err := begin(f)
			must(t, err)
			m.store.MustFrom(vfstest.Other, shard, contents.Closed{Inos: []ids.Ino{ino}}.Encode())
			report()
			_, err = f.WriteAt([]byte("mine"), 0)
			must(t, err)
			must(t, f.Close())
			if got := fmt.Sprintf("%q", m.versions(t, "", name)); got != `["old" "mine"]` {
				t.Errorf("versions of a file whose rewrite began with %s: %s", name, got)
			}
		}
	}
	t.Run("replica", func(t *testing.T) { check(t, mount(t), func() {}) })
	t.Run("client", func(t *testing.T) {
		m, s := mountRemote(t)
		check(t, m, s.ReportAll)
	})
}

// History stays readable without quorum, for root and for ordinary users.
func TestHistoryWithoutQuorum(t *testing.T) {
	m := mount(t, func(c *Config) { c.rootTimeout = 50 * time.Millisecond })
	write(t, filepath.Join(m.dir, "f"), "text")
	then := "@t=" + m.timestamp()
	m.store.Hold(true)
	m.store.SubmitFrom(vfstest.Other, ids.Namespace, namespace.Create{
		Parent: ids.RootIno, Name: "late", Mode: unix.S_IFREG | 0o644,
	}.Encode())
	for _, how := range []string{"", "setpriv --reuid 65534 --clear-groups "} {
		if got := m.sh(t, "timeout 20 "+how+"cat "+then+"/f"); got != "text" {
			t.Errorf("%q", got)
		}
	}
	// df opens its argument.
	if got := m.sh(t, "timeout 20 df --output=target ."); !strings.Contains(got, m.dir) {
		t.Errorf("df: %q", got)
	}
}

// Without quorum, a historical read eventually succeeds even if each attempt is killed before the
// root timeout.
func TestHistoryWithoutQuorumShortAttempts(t *testing.T) {
	m := mount(t, func(c *Config) { c.rootTimeout = 2 * time.Second })
	write(t, filepath.Join(m.dir, "f"), "text")
	then := "@t=" + m.timestamp()
	m.store.Hold(true)
	m.store.SubmitFrom(vfstest.Other, ids.Namespace, namespace.Create{
		Parent: ids.RootIno, Name: "late", Mode: unix.S_IFREG | 0o644,
	}.Encode())
	if got := m.sh(t, "for i in $(seq 60); do timeout 0.5 cat "+then+"/f && exit; done; true"); got != "text" {
		t.Errorf("%q", got)
	}
}

// doubtfulStore has a clock that was wrong at all times.
type doubtfulStore struct{ Store }

func (doubtfulStore) CheckTime(hlc.Timestamp, bool) error { return errs.Invalid }

// After a clock was wrong, times are refused. Snapshots and timestamps still name the same state.
func TestTimesInDoubt(t *testing.T) {
	m := mount(t, func(c *Config) { c.Store = doubtfulStore{c.Store} })
	m.sh(t, "echo old >f; mkdir @snapshots/s")
	at, err := mountcall.ResolveTime(t.Context(), m.target(t, ""), "s")
	must(t, err)
	for name, ok := range map[string]bool{
		"@t=" + mountcall.FormatTime(at): false, "@t=-0s": false, "@t=s": true, mountcall.TimestampName(at): true,
	} {
		if _, err := os.ReadFile(filepath.Join(m.dir, name, "f")); (err == nil) != ok {
			t.Errorf("read in %s: %v", name, err)
		}
		text := strings.TrimPrefix(name, "@t=")
		if _, err := mountcall.ResolveTime(t.Context(), m.target(t, ""), text); (err == nil) != ok {
			t.Errorf("resolve %s: %v", text, err)
		}
	}
}

// skewedStore has timestamps that are ahead of its time by lead, and a system clock that has jumped.
type skewedStore struct {
	Store
	lead, jump time.Duration
}

func (s *skewedStore) Physical() hlc.Timestamp { return s.Store.Physical() + hlc.Timestamp(s.lead) }
func (s *skewedStore) Time() time.Time         { return s.Store.Time().Add(-s.jump) }

// A span counts back from real time while timestamps are ahead of it.
func TestSpanWhileTimestampsAreAhead(t *testing.T) {
	m := mount(t, func(c *Config) { c.Store = &skewedStore{Store: c.Store, lead: time.Hour} })
	m.sh(t, "echo text >f")
	if _, err := os.Stat(m.dir + "/@t=-1h/f"); !os.IsNotExist(err) {
		t.Errorf("a new file, an hour ago: %v", err)
	}
	at, err := mountcall.ResolveBound(t.Context(), m.target(t, ""), "-1h")
	if err != nil || time.Since(at.Time()) < time.Hour {
		t.Errorf("an hour ago is %v, %v", at, err)
	}
}

// A time without a whole date is refused if the system clock and the node's time complete it differently.
func TestPartialDateAfterJump(t *testing.T) {
	m := mount(t, func(c *Config) { c.Store = &skewedStore{Store: c.Store, jump: 14 * 24 * time.Hour} })
	for text, want := range map[string]errs.Kind{"Sun 10:42": errs.Invalid, "2020-11-22 10:42": errs.OK} {
		if _, err := mountcall.ResolveBound(t.Context(), m.target(t, ""), text); errs.KindOf(err) != want {
			t.Errorf("resolve %s: %v, want %v", text, err, want)
		}
	}
}
