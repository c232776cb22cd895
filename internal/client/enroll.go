package client

import (
	"context"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"dfs/internal/client/dial"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// DefaultData returns the default data directory of the client that mounts at an absolute path. The
// names are distinct and need no quoting in /etc/fstab: /mnt/my-data becomes mnt-my%2Ddata.
func DefaultData(mount string) (string, error) {
	name := strings.NewReplacer("-", "%2D", "%2F", "-").Replace(url.PathEscape(strings.TrimPrefix(mount, "/")))
	if os.Geteuid() == 0 {
		return filepath.Join("/var/lib/dfs-client", name), nil
	}
	base := os.Getenv("XDG_STATE_HOME")
	if base == "" {
		home, err := os.UserHomeDir()
		if err != nil {
			return "", hint.Add(errs.Wrap(errs.NotFound, err, "find a data directory"), "name one with --data")
		}
		base = filepath.Join(home, ".local", "state")
	}
	return filepath.Join(base, "dfs-client", name), nil
}

// Enroll is dial.Enroll for a mount.
func Enroll(ctx context.Context, token string, c Config) error {
	ctx, cancel := withTimeout(ctx, c.Timeout)
	defer cancel()
	data, err := dial.Enroll(ctx, dial.Enrolment{Token: token, Data: c.Data, Place: c.Mount, Addresses: c.Addresses})
	if err != nil {
		return err
	}
	return data.Close()
}

// withTimeout is like context.WithTimeout, but 0 means no limit.
func withTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	if d == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, d)
}
