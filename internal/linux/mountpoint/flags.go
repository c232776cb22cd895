package mountpoint

import (
	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// Flags are the options that every filesystem has, as the bits of mount(2).
type Flags uintptr

// flagOptions lists what each option of mount(8) sets and clears.
var flagOptions = map[string]struct{ set, clear Flags }{
	"ro": {set: unix.MS_RDONLY}, "rw": {clear: unix.MS_RDONLY},
	"nosuid": {set: unix.MS_NOSUID}, "suid": {clear: unix.MS_NOSUID},
	"nodev": {set: unix.MS_NODEV}, "dev": {clear: unix.MS_NODEV},
	"noexec": {set: unix.MS_NOEXEC}, "exec": {clear: unix.MS_NOEXEC},
	"sync": {set: unix.MS_SYNCHRONOUS}, "async": {clear: unix.MS_SYNCHRONOUS},
	"dirsync":     {set: unix.MS_DIRSYNC},
	"nosymfollow": {set: unix.MS_NOSYMFOLLOW}, "symfollow": {clear: unix.MS_NOSYMFOLLOW},
	"lazytime": {set: unix.MS_LAZYTIME}, "nolazytime": {clear: unix.MS_LAZYTIME},
	"noatime": {unix.MS_NOATIME, unix.MS_STRICTATIME}, "atime": {clear: unix.MS_NOATIME},
	"strictatime": {unix.MS_STRICTATIME, unix.MS_NOATIME}, "nostrictatime": {clear: unix.MS_STRICTATIME},
	"relatime": {clear: unix.MS_NOATIME | unix.MS_STRICTATIME},
	// These have no effect on FUSE.
	"norelatime": {}, "diratime": {}, "nodiratime": {}, "iversion": {}, "noiversion": {}, "mand": {}, "nomand": {},
	"silent": {}, "loud": {},
}

// DefaultFlags are those of a mount without options.
const DefaultFlags Flags = unix.MS_NOSUID | unix.MS_NODEV

// Set applies an option such as "ro", and reports whether it is one of those that every filesystem has.
func (f *Flags) Set(option string) (known bool) {
	o, known := flagOptions[option]
	*f = *f&^o.clear | o.set
	return known
}

// Has reports whether any of bits is set.
func (f Flags) Has(bits Flags) bool { return f&bits != 0 }

// Remount changes the flags of the mount on path, in the kernel only. It requires root, and fails with
// errs.Busy if it would make a file read-only that is open for writing.
func Remount(path string, f Flags) error {
	if !f.Has(unix.MS_NOATIME | unix.MS_STRICTATIME) {
		f |= unix.MS_RELATIME // or the kernel keeps the old rule
	}
	err := unix.Mount("", path, "", uintptr(f|unix.MS_REMOUNT), "")
	switch err {
	case nil:
		return nil
	case unix.EBUSY:
		err := errs.New(errs.Busy, "remount %s: files are open for writing", path)
		return hint.Add(err, "list the processes using it: fuser -vm %s", hint.Quote(path))
	}
	return errs.Wrap(errs.IO, err, "remount %s", path)
}
