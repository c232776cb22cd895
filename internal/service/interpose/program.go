package interpose

import (
	"crypto/sha256"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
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
const privateDir = "/proc/self/cwd"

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
	// the library emulate the counter and the times of files.
	strict bool
}

// A profile adapts one kind of server, with the arguments that the user gave.
type profile interface {
	// command fills the private directory and returns the server's argv. state is nil or what the
	// adapter saved; the adapter's load method gets the rest of it.
	command(cfg *Config, state *stateReader) ([]string, adapter, error)
}

// An adapter reaches the state of one running server.
type adapter interface {
	// observe is told of every batch of client input, before it runs.
	observe(b *Batch)
	// load completes the start of the server. state may be nil.
	load(s *Server, state *stateReader) error
	digest(c *conversation, w io.Writer) error
	save(c *conversation, w *stateWriter) error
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
	if _, err := library(); err != nil {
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
		p.Profile, p.strict = "mariadb", true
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
	return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), p.file.Fd())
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

// CanDigest reports whether Server.Digest works for the program.
func (p *Program) CanDigest() bool { return p.Profile == "redis" || p.Profile == "memcached" }

// CanSave reports whether Server.Save and Config.State work for the program.
func (p *Program) CanSave() bool { return p.Profile != "generic" }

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
func environment() []string {
	// jemalloc draws when to read the clock and return memory from a generator that it seeds with
	// an address.
	const jemalloc = "MALLOC_CONF=dirty_decay_ms:-1"
	env := []string{
		"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "TZ=UTC", "LC_ALL=C", jemalloc, "JE_" + jemalloc,
		"MALLOC_ARENA_MAX=1", // the C library maps further arenas at addresses of the kernel's choice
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

// inertLibraries serve the operating system, compression or encryption, and have no bearing on
// what a server stores. They are left out so that their updates do not separate the copies.
var inertLibraries = []string{
	"libaudit", "libcap", "libcap-ng", "libcrypto", "libgcc_s", "libgcrypt", "libgpg-error", "liblz4", "liblzma",
	"libnuma", "libsasl2", "libselinux", "libssl", "libsystemd", "liburing", "libzstd",
}

// identifyCode adds the executable and its shared libraries to the identity.
func (p *Program) identifyCode(loader string) error {
	id, path := p.Identity, p.path
	file, err := filepath.EvalSymlinks(path) // for $ORIGIN
	if err != nil {
		return err
	}
	list := exec.Command(loader, "--list", file)
	list.Env = environment()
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
