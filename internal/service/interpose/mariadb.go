package interpose

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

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
	"--innodb-flush-log-at-trx-commit=2", // dfs provides durability
	"--innodb-flush-method=nosync",
	"--loose-innodb-log-file-mmap=0", // a checkpoint cannot include shared memory
	"--init-file=" + privateDir + "/" + mariadbInit,
}

// mariadbInit has the statements that the server executes when it starts.
const mariadbInit = "dfs-init.sql"

// mariadb is the profile of MariaDB. The directory that --datadir names is a template: it is part
// of the identity, and each copy starts with a copy of it.
//
// MariaDB seeds login challenges, RAND and UUID with addresses and the cycle counter, so it runs in
// strict mode (Program.strict).
//
// The saved state is the data directory after a shutdown. The files of a running server would not
// do: what they lack depends on settings that any administrator can change.
type mariadb struct {
	argv     []string
	template string
	init     []byte // the user's --init-file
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
	if err := id.addTree("contents of --datadir", m.template); err != nil {
		return nil, err
	}

	argv, err := newGeneric(path, args, id)
	if err != nil {
		return nil, err
	}
	// the files in /etc may differ between machines
	first := "--no-defaults"
	rest := argv[1:]
	if len(rest) > 0 && (rest[0] == first || strings.HasPrefix(rest[0], "--defaults-file=")) {
		first = rest[0]
		rest = rest[1:]
	}
	m.argv = slices.Concat([]string{path, first}, mariadbDefaults, rest, mariadbForced)
	if file := findInitFile(first, rest); file != "" {
		m.init, err = os.ReadFile(file)
	}
	return m, err
}

var initFileOption = regexp.MustCompile(`(?m)^[ \t-]*init[-_]file\s*=\s*["']?([^"'#\n]*[^"'#\s])`)

// findInitFile returns the value of the option init-file, which dfs overrides.
func findInitFile(first string, args []string) (path string) {
	var options []byte
	if file, ok := strings.CutPrefix(first, "--defaults-file="); ok {
		options, _ = os.ReadFile(file) // the server reports the error
	}
	for _, match := range initFileOption.FindAllStringSubmatch(string(options)+"\n"+strings.Join(args, "\n"), -1) {
		path = match[1]
	}
	return path
}

func (m *mariadb) newAdapter() adapter { return new(mariadbAdapter) }

func (m *mariadb) command(cfg *Config) ([]string, adapter, error) {
	if cfg.State == "" {
		if err := copyTree(m.template, cfg.Dir); err != nil {
			return nil, nil, err
		}
	}
	account := fmt.Sprintf("SET sql_log_bin = 0, sql_mode = '';\nDROP USER IF EXISTS %s;\n"+
		"GRANT ALL ON *.* TO %[1]s IDENTIFIED BY '%s';\nSET sql_log_bin = 1, sql_mode = DEFAULT;\n",
		mariadbAccount, mariadbPassword(cfg))
	err := os.WriteFile(filepath.Join(cfg.Dir, mariadbInit), append([]byte(account), m.init...), 0o600)
	return m.argv, m.newAdapter(), err
}

func (m *mariadb) convert(dump, state string) error {
	if _, err := os.Stat(filepath.Join(dump, "mysql")); err != nil {
		return hint.Add(fmt.Errorf("%s is not a data directory of MariaDB", dump),
			"to load a dump in SQL, start the service and pass the file to the client: mariadb -h HOST < FILE")
	}
	if isLocked(filepath.Join(dump, "aria_log_control")) {
		return hint.Add(fmt.Errorf("a server is running in %s", dump), "stop it first")
	}
	return copyTree(dump, filepath.Join(state, dataDir))
}

// isLocked reports whether a process holds a lock of fcntl(2) on a file.
func isLocked(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	lock := unix.Flock_t{Type: unix.F_WRLCK}
	return unix.FcntlFlock(f.Fd(), unix.F_GETLK, &lock) == nil && lock.Type != unix.F_UNLCK
}

// maxShutdown is the time on the server's clock within which it must have shut down.
const maxShutdown = time.Hour

// save shuts the server down as SIGTERM does.
func (k *mariadbAdapter) save(s *Server, now int64, state string) error {
	defer s.bePatient()()
	var b Batch
	b.Step(now, internalCalls)
	b.Reset(0)
	// With 2, the next start would be a recovery, which a later version refuses.
	for _, session := range []uint64{controlSession, digestSession} { // a client may have killed one
		b.Data(session, query("SET GLOBAL innodb_fast_shutdown = LEAST(@@innodb_fast_shutdown, 1)"))
	}
	b.Step(now, internalCalls)
	b.add(recordTerminate, 0, nil)
	err := s.run(&b)
	for err == nil && s.nextTimer-now <= int64(maxShutdown) {
		err = s.tick(s.nextTimer)
	}
	s.proc.stop()
	if err == nil {
		return fmt.Errorf("%w: it does not shut down%s", ErrBusy, s.proc.log.quote())
	} else if !s.proc.state.Success() {
		return err
	}
	return unix.Rename(s.cfg.Dir, filepath.Join(state, dataDir)) // unlike os.Rename, it replaces an empty directory
}
