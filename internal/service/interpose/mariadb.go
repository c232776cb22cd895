package interpose

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"dfs/internal/leaf/hint"
)

// mariadbDefaults precede the user's options. --user has an effect only for root, and is required
// then.
var mariadbDefaults = []string{"--user=root", "--innodb-log-file-size=16M"}

// mariadbForced follow the user's options.
var mariadbForced = []string{
	"--datadir=" + privateDir, "--tmpdir=" + privateDir, "--pid-file=mariadbd.pid",
	"--socket=", "--port=3306", "--skip-networking=0", "--skip-name-resolve",
	"--innodb-use-native-aio=0",          // the kernel would complete requests in its own order
	"--innodb-flush-log-at-trx-commit=2", // a commit reaches the files, and dfs provides durability
	"--innodb-flush-method=nosync",
}

// mariadb is the profile of MariaDB. The directory that --datadir names is a template: it is part
// of the identity, and each copy starts with a copy of it.
//
// MariaDB seeds login challenges, RAND and UUID with addresses and the cycle counter, so it runs in
// strict mode (Program.strict).
//
// The saved state is the list of files in the data directory, each as its path and its contents.
// They are read between two steps, when no thread runs, so they are what a crash would leave. The
// server recovers from them as usual.
type mariadb struct {
	argv     []string
	template string
}

func newMariaDB(path string, args []string, id Identity) (*mariadb, error) {
	m := new(mariadb)
	args = slices.DeleteFunc(slices.Clone(args), func(arg string) bool {
		dir, found := strings.CutPrefix(arg, "--datadir=")
		if found {
			m.template = dir
		}
		return found
	})
	id["arguments"] = quoteAll(args)
	if _, err := os.Stat(filepath.Join(m.template, "mysql")); m.template == "" || err != nil {
		return nil, hint.Add(errors.New("MariaDB needs --datadir=DIR with an initialized data directory to copy"),
			"run mariadb-install-db --no-defaults --datadir=DIR once, and copy DIR to every node")
	}
	sum := sha256.New()
	w := newStateWriter(sum)
	if err := errors.Join(writeTree(w, m.template), w.flush()); err != nil {
		return nil, err
	}
	id["contents of --datadir"] = fmt.Sprintf("sha256:%.8x", sum.Sum(nil))

	argv, err := newGeneric(path, args, id)
	if err != nil {
		return nil, err
	}
	first, rest := "--no-defaults", argv[1:] // the files in /etc may differ between machines
	if len(rest) > 0 && (rest[0] == first || strings.HasPrefix(rest[0], "--defaults-file=")) {
		first, rest = rest[0], rest[1:]
	}
	m.argv = slices.Concat([]string{path, first}, mariadbDefaults, rest, mariadbForced)
	return m, nil
}

func (m *mariadb) command(cfg *Config, state *stateReader) ([]string, adapter, error) {
	if state != nil {
		return m.argv, treeAdapter(cfg.Dir), readTree(state, cfg.Dir)
	}
	return m.argv, treeAdapter(cfg.Dir), os.CopyFS(cfg.Dir, os.DirFS(m.template))
}

// A treeAdapter keeps the state of a server that has all of it in this directory.
type treeAdapter string

func (treeAdapter) observe(*Batch)                   {}
func (treeAdapter) load(*Server, *stateReader) error { return nil }

func (dir treeAdapter) digest(*conversation, io.Writer) error { return errors.ErrUnsupported }

func (dir treeAdapter) save(_ *conversation, w *stateWriter) error { return writeTree(w, string(dir)) }

// writeTree writes the list of the files under dir. The path of a directory ends with a slash.
func writeTree(w *stateWriter, dir string) error {
	defer w.field(nil)
	return fs.WalkDir(os.DirFS(dir), ".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return fmt.Errorf("read %s: %w", dir, err)
		case entry.IsDir():
			w.field([]byte(path + "/"))
			return nil
		case !entry.Type().IsRegular():
			return fmt.Errorf("%s is neither a file nor a directory", filepath.Join(dir, path))
		}
		w.field([]byte(path))
		return w.file(filepath.Join(dir, path))
	})
}

func readTree(r *stateReader, dir string) error {
	for field := new(bytes.Buffer); ; {
		err := r.field(field)
		if err != nil || field.Len() == 0 {
			return err
		}
		switch path := field.String(); {
		case !filepath.IsLocal(path):
			err = fmt.Errorf("malformed path %.100q in the saved state", path)
		case strings.HasSuffix(path, "/"):
			err = os.MkdirAll(filepath.Join(dir, path), 0o700)
		default:
			err = r.file(filepath.Join(dir, path))
		}
		if err != nil {
			return err
		}
	}
}
