package interpose

import (
	"cmp"
	"crypto/sha256"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/hint"
)

// maxFiles is the highest limit on open files that a server gets: MAX_FILES of the library.
const maxFiles = 65536

// privateDir names the server's private directory in the same way at all copies.
const privateDir = "/proc/self/fd/7"

// A Program is a server's command line, checked and adapted by its profile.
type Program struct {
	Profile  string // "redis", "memcached", "mariadb" or "generic"
	Identity Identity

	path     string
	file     *os.File // the executable that was identified
	maxFiles uint64
	profile  profile

	// strict is for a server that takes entropy from the addresses of its globals and its heap, and
	// from the processor's cycle counter. It disables address space layout randomization, and has
	// the library emulate the counter and the times of files, and give the threads time slices.
	strict bool
}

// A profile adapts one kind of server, with the arguments that the user gave.
type profile interface {
	// command returns the server's argv. It completes the private directory, which has the data of
	// cfg.State if there is one.
	command(cfg *Config) ([]string, adapter, error)
}

// A statefulProfile is a profile that can reach the state of its server.
type statefulProfile interface {
	// newAdapter returns a value into which the adapter of a checkpoint can be decoded.
	newAdapter() adapter
	// convert fills the directory of a saved state from a dump in the server's own format.
	convert(dump, state string) error
}

// An adapter reaches the state of one running server. A checkpoint includes its exported fields.
type adapter interface {
	// observe is told of every batch of client input, before it runs.
	observe(b *Batch)
	// load completes the start of the server, unless that is from a checkpoint.
	load(s *Server) error
	digest(s *Server, time int64) PendingDigest
	// save fills a directory, which has an empty subdirectory dataDir. It may end the server.
	save(s *Server, time int64, state string) error
}

// A resident is an adapter that keeps internal connections open, and works on them in the steps of
// the clients.
type resident interface {
	receive(Output)
	digesting() bool
}

// Inspect checks that the command line argv can be run deterministically (IP5) and identifies it.
// argv[0] is looked up in PATH. Its name selects the profile.
func Inspect(argv []string) (*Program, error) {
	if len(argv) == 0 {
		return nil, errors.New("no server to run")
	}
	path, err := exec.LookPath(argv[0])
	if err == nil {
		path, err = filepath.Abs(path)
	}
	if err != nil {
		return nil, hint.Add(fmt.Errorf("cannot run %s: %w", argv[0], errors.Unwrap(err)),
			"install the server, or give its full path")
	}
	loader, err := checkExecutable(path)
	if err != nil {
		return nil, err
	}
	p := &Program{path: path, Identity: Identity{"shim": sourceSum(), "arguments": quoteAll(argv[1:])}}
	if p.file, err = os.Open(path); err != nil {
		return nil, err
	}
	if err := p.limitFiles(); err != nil {
		return nil, err
	}
	if err := p.chooseProfile(argv[1:]); err != nil {
		return nil, err
	}
	if err := p.identifyCode(loader); err != nil {
		return nil, err
	}
	if _, err := compiled(); err != nil {
		return nil, err
	}
	return p, nil
}

func (p *Program) chooseProfile(args []string) (err error) {
	switch name := filepath.Base(p.path); name {
	case "redis-server", "valkey-server":
		p.Profile = "redis"
		p.profile, err = newRedis(name, args, p.Identity)
	case "memcached":
		p.Profile = "memcached"
		p.profile, err = newMemcached(args, p.maxFiles)
	case "mariadbd", "mysqld":
		p.Profile = "mariadb"
		p.strict = true
		p.profile, err = newMariaDB(p.path, args, p.Identity)
	default:
		p.Profile = "generic"
		p.profile, err = newGeneric(p.path, args, p.Identity)
	}
	p.Identity["profile"] = p.Profile
	return err
}

// executable returns a path of the file that was identified, even if an upgrade of the server's
// package has replaced or removed it since.
func (p *Program) executable() string {
	identified, _ := p.file.Stat()
	if current, _ := os.Stat(p.path); os.SameFile(identified, current) {
		return p.path
	}
	return pathOf(p.file)
}

// limitFiles chooses the limit on open files. Servers size tables by it, so copies must agree.
func (p *Program) limitFiles() error {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return err
	}
	p.maxFiles = min(limit.Max, maxFiles)
	p.Identity["limit on open files (ulimit -Hn)"] = strconv.FormatUint(p.maxFiles, 10)
	return nil
}

// CanSave reports whether Config.State and the methods Digest, Save and Checkpoint of Server work for
// the program.
func (p *Program) CanSave() bool {
	_, ok := p.profile.(statefulProfile)
	return ok
}

// Convert turns a dump in the server's own format into a directory for Config.State: an RDB file
// of Redis, the output of memcached-tool's dump, or a data directory of MariaDB. Only a start from
// the result shows whether the server accepts it.
func (p *Program) Convert(dump, state string) error {
	k, ok := p.profile.(statefulProfile)
	if !ok {
		return p.errStateless()
	}
	return cmp.Or(makeDir(filepath.Join(state, dataDir)), k.convert(dump, state))
}

// ExistingData returns the path of the data that the server would load if it ran without dfs, or ""
// if the profile knows of none. A new service starts without it.
func (p *Program) ExistingData() string {
	if r, ok := p.profile.(*redis); ok {
		return r.config.existingData()
	}
	return ""
}

// A Release names a server and its version.
type Release struct {
	Profile string `json:"profile"`
	Server  string `json:"server"`  // the name of the executable
	Version string `json:"version"` // such as 7.0.15
}

var versionPattern = regexp.MustCompile(`\d+\.\d+\.\d+`)

// Release asks the executable for its version.
func (p *Program) Release() Release {
	out, _ := (&exec.Cmd{Path: p.executable(), Args: []string{p.path, "--version"}}).Output()
	return Release{p.Profile, filepath.Base(p.path), versionPattern.FindString(string(out))}
}

// ReleaseOf returns the server that has written a dump, if the dump says so. Otherwise it returns the
// program's own release.
func (p *Program) ReleaseOf(dump string) Release {
	r := p.Release()
	for _, name := range []string{"mysql_upgrade_info", "mariadb_upgrade_info"} {
		r.Version = cmp.Or(string(versionPattern.Find(readHead(filepath.Join(dump, name)))), r.Version)
	}
	return r
}

// Compare compares the major and minor versions of two releases, as cmp.Compare does.
func (r Release) Compare(other Release) int {
	var a, b [2]int
	fmt.Sscanf(r.Version, "%d.%d", &a[0], &a[1])
	fmt.Sscanf(other.Version, "%d.%d", &b[0], &b[1])
	return slices.Compare(a[:], b[:])
}

// checkExecutable checks that the library can be preloaded into path and would see its system
// calls. It returns the path of the dynamic loader.
func checkExecutable(path string) (string, error) {
	const advice = "use a build of the server that is linked dynamically with the GNU C library, such as Debian's"
	info, err := os.Stat(path)
	if err != nil {
		return "", err
	}
	_, err = unix.Getxattr(path, "security.capability", nil)
	if err == nil || info.Mode()&(os.ModeSetuid|os.ModeSetgid) != 0 {
		return "", hint.Add(fmt.Errorf("%s is setuid, setgid or has capabilities, which rules out preloading", path),
			"run a plain copy of the file")
	}
	f, err := elf.Open(path)
	if errors.Is(err, os.ErrPermission) {
		return "", err
	} else if err != nil {
		return "", hint.Add(fmt.Errorf("%s is not an ELF executable", path),
			"if it is a script, name the server that it starts")
	}
	defer f.Close()
	machines := map[string]elf.Machine{"amd64": elf.EM_X86_64, "arm64": elf.EM_AARCH64}
	if f.Machine != machines[runtime.GOARCH] {
		return "", hint.Add(fmt.Errorf("%s is built for %v, and dfs for %s", path, f.Machine, runtime.GOARCH), advice)
	}
	if f.Section(".go.buildinfo") != nil {
		return "", hint.Add(fmt.Errorf("%s is a Go program, whose system calls bypass the C library", path),
			"replicate the state of a Go program with package replicated")
	}
	i := slices.IndexFunc(f.Progs, func(p *elf.Prog) bool { return p.Type == elf.PT_INTERP })
	if i < 0 {
		return "", hint.Add(fmt.Errorf("%s is statically linked, so dfs cannot preload a library into it", path),
			advice)
	}
	name, _ := io.ReadAll(io.LimitReader(f.Progs[i].Open(), unix.PathMax))
	loader := strings.TrimRight(string(name), "\x00")
	if !strings.HasPrefix(filepath.Base(loader), "ld-linux") {
		return "", hint.Add(fmt.Errorf("%s uses the loader %q, not that of the GNU C library", path, loader), advice)
	}
	return loader, nil
}

// environment returns the server's environment, which is the same at all copies.
func (p *Program) environment() []string {
	// jemalloc draws when to read the clock and return memory from a generator that it seeds with
	// an address.
	const jemalloc = "MALLOC_CONF=dirty_decay_ms:-1"
	env := []string{
		"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "TZ=UTC", "LC_ALL=C", jemalloc, "JE_" + jemalloc,
		"MALLOC_ARENA_MAX=1", // the C library maps further arenas at addresses of the kernel's choice
	}
	if p.CanSave() {
		// Lazy binding saves the registers in an area whose size suits the processor on which the server
		// began, but a checkpoint may continue on one that has more.
		env = append(env, "LD_BIND_NOW=1")
	}
	if dirs := os.Getenv("LD_LIBRARY_PATH"); dirs != "" {
		env = append(env, "LD_LIBRARY_PATH="+dirs)
	}
	return env
}

func quoteAll(args []string) string {
	quoted := make([]string, len(args))
	for i, arg := range args {
		quoted[i] = hint.Quote(arg)
	}
	return strings.Join(quoted, " ")
}

// An Identity describes what determines a server's behavior, apart from its input. It maps the name
// of each part to its value or checksum. It contains the arguments, and so any password among them.
type Identity map[string]string

// Diff describes how other differs from id. It returns "" if they are equal.
func (id Identity) Diff(other Identity) string {
	both := Identity{}
	maps.Copy(both, id)
	maps.Copy(both, other)
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(both)) {
		if id[name] != other[name] {
			parts = append(parts, fmt.Sprintf("%s: %q here, %q there", name, id[name], other[name]))
		}
	}
	return strings.Join(parts, "; ")
}

func (id Identity) addFile(name, path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	sum := sha256.New()
	if _, err := io.Copy(sum, f); err != nil {
		return err
	}
	id[name] = fmt.Sprintf("sha256:%.8x", sum.Sum(nil))
	return nil
}

// addTree adds the names and contents of the files under dir.
func (id Identity) addTree(name, dir string) error {
	files := Identity{}
	err := walkTree(dir, func(path string, isDir bool) error {
		files[path] = ""
		if isDir {
			return nil
		}
		return files.addFile(path, filepath.Join(dir, path))
	})
	id[name] = fmt.Sprintf("sha256:%.8x", sha256.Sum256(fmt.Append(nil, files))) // in the order of the keys
	return err
}

// inertLibraries serve the operating system, compression or encryption, and have no bearing on
// what a server stores. They are left out so that their updates do not separate the copies.
var inertLibraries = []string{
	"libaudit", "libcap", "libcap-ng", "libcrypto", "libgcc_s", "libgcrypt", "libgpg-error", "liblz4", "liblzma",
	"libnuma", "libsasl2", "libselinux", "libssl", "libsystemd", "liburing", "libzstd",
}

// identifyCode adds the executable and its shared libraries to the identity.
func (p *Program) identifyCode(loader string) error {
	id := p.Identity
	path := p.path
	file, err := filepath.EvalSymlinks(path) // for $ORIGIN
	if err != nil {
		return err
	}
	list := exec.Command(loader, "--list", file)
	list.Env = p.environment()
	out, err := list.CombinedOutput()
	if err != nil {
		return fmt.Errorf("cannot load %s: %w: %s", path, err, strings.TrimSpace(string(out)))
	}
	for line := range strings.Lines(string(out)) { // libc.so.6 => /lib/libc.so.6 (0x7f00)
		name, rest, _ := strings.Cut(strings.TrimSpace(line), " => ")
		lib, _, found := strings.Cut(rest, " (0x")
		stem, _, _ := strings.Cut(name, ".so")
		if found && !filepath.IsAbs(name) && (p.strict || !slices.Contains(inertLibraries, stem)) {
			if err := id.addFile(name, lib); err != nil {
				return err
			}
		}
	}
	return id.addFile("executable", path)
}
