package client

import (
	"net"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/host/config"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
)

// DefaultTimeout is the default of Config.Timeout.
const DefaultTimeout = 30 * time.Second

// Config configures a client mount.
type Config struct {
	// Config holds the settings that clients share with nodes: Data, Mount, Memory, Metrics and those of the mount.
	config.Config
	// Flags are the options that every filesystem has. They take the place of Suid, Dev and Atime.
	Flags mountpoint.Flags
	// Background makes Run mount even if no node answers, and keep trying.
	Background bool
	// Addresses are HOST:PORT of nodes to try before the known ones.
	Addresses []string
	// Timeout limits the wait for the cluster when mounting; 0 waits forever.
	Timeout time.Duration

	options string // from which NewConfig has made it
}

// ignoredOptions concern only mount(8) or systemd, or are how the kernel shows a FUSE mount.
var ignoredOptions = []string{
	"", "defaults", "_netdev", "nofail", "auto", "noauto", "user", "users", "nouser", "owner", "noowner", "group",
	"nogroup", "comment", "remount", "user_id", "group_id", "default_permissions", "max_read", "blksize", "seclabel",
}

// NewConfig returns the valid configuration for a data directory, a mount point and a comma-separated list
// of mount options. It fails with errs.Invalid for a bad value, and for an unknown option unless sloppy is set.
func NewConfig(data, mount, options string, sloppy bool) (Config, error) {
	c := Config{Flags: mountpoint.DefaultFlags, Timeout: DefaultTimeout, options: options}
	c.Data = data
	c.Mount = mount
	c.Memory = DefaultMemory
	if err := c.setOptions(options, sloppy); err != nil {
		return c, err
	}
	c.Suid = !c.Flags.Has(unix.MS_NOSUID)
	c.Dev = !c.Flags.Has(unix.MS_NODEV)
	c.Config = c.WithDefaults()
	return c, c.Validate()
}

// remounted returns the configuration after mount -o remount. mount(8) passes all the flags that the mount is
// to have, but knows the other options only from /etc/fstab, so those that it leaves out stay.
func (c *Config) remounted(options string) (Config, error) {
	given := strings.Split(options, ",")
	kept := slices.DeleteFunc(strings.Split(c.options, ","), func(option string) bool {
		return new(mountpoint.Flags).Set(option) || slices.Contains(given, option)
	})
	next, err := NewConfig(c.Data, c.Mount, strings.Join(append(kept, given...), ","), true)
	if err == nil && (*next.AllowOther != *c.AllowOther || next.Cache != c.Cache || next.LogLevel != c.LogLevel) {
		err = hint.Add(errs.New(errs.Invalid, "a remount cannot change allow_other, cache or log_level"),
			"unmount, and mount again")
	}
	return next, err
}

func (c *Config) setOptions(list string, sloppy bool) error {
	for option := range strings.SplitSeq(list, ",") {
		name, value, _ := strings.Cut(option, "=")
		known := true
		err := error(nil)
		if !c.setFlag(option) {
			known, err = c.setValue(name, value)
		}
		switch {
		case err != nil:
			return errs.Wrap(errs.Invalid, err, "mount option %s", option)
		case !known && !sloppy && !slices.Contains(ignoredOptions, name) &&
			!strings.HasPrefix(strings.ToLower(name), "x-"):
			return errs.New(errs.Invalid, "unknown mount option %q", option)
		}
	}
	return nil
}

func (c *Config) setFlag(option string) (known bool) {
	switch option {
	case "bg", "fg":
		c.Background = option == "bg"
	case "allow_other", "noallow_other":
		c.AllowOther = new(option == "allow_other")
	default:
		return c.Flags.Set(option)
	}
	return true
}

func (c *Config) setValue(name, value string) (known bool, err error) {
	switch name {
	case "addr":
		_, _, err = net.SplitHostPort(value)
		c.Addresses = append(c.Addresses, value)
	case "memory":
		err = c.Memory.UnmarshalText([]byte(value))
	case "timeout":
		c.Timeout, err = time.ParseDuration(value)
		if c.Timeout < 0 {
			err = errs.New(errs.Invalid, "it must not be negative")
		}
	case "leases":
		c.Leases = value
	case "history":
		c.History = value
	case "metrics":
		c.Metrics = value
	case "log_level":
		c.LogLevel = value
	case "cache":
		err = c.Cache.UnmarshalText([]byte(value))
	case "soft":
		err = c.Soft.UnmarshalText([]byte(value))
	default:
		return false, nil
	}
	return true, err
}
