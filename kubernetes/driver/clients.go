package driver

import (
	"context"
	"errors"
	"os"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/client/dial"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
	"dfs/kubernetes/mounter"
)

// patience is how long a call waits for a cluster that does not answer. It exceeds a change of view, and is short
// enough that the caller gets the reason, and not a timeout.
const patience = 6 * time.Second

// asIssuer calls fn with the token of the issuer.
func (c *Config) asIssuer(ctx context.Context, fn func(ctx context.Context, issuer string) error) error {
	text, err := os.ReadFile(c.TokenFile)
	if err != nil || len(text) == 0 {
		return hint.Add(errs.New(errs.Unavailable, "the driver has no token in %s", c.TokenFile),
			"wait until the chart's nodes are ready, or fill its Secret with dfs token create --issuer")
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if err = fn(ctx, string(text)); errors.Is(err, errs.AccessDenied) {
		err = hint.Add(err, "%s, and put it into the driver's Secret", hint.Of(err))
	}
	return err
}

// withdraw revokes clients and their tokens. If their directory is gone, that is left to its deletion.
func (c *Config) withdraw(ctx context.Context, o clientlink.Order) error {
	err := c.asIssuer(ctx, func(ctx context.Context, issuer string) error { return dial.Withdraw(ctx, issuer, o) })
	if errors.Is(err, errs.NotFound) {
		return nil
	}
	return err
}

// mount makes sure that the mounter serves m. A new client takes the place of all earlier ones with its label. It
// fails with errs.NotFound if the directory of the order does not exist, and like mounter.Remote.Mount.
func (c *Config) mount(ctx context.Context, m mounter.Mount, o clientlink.Order) error {
	running, err := c.Mounter.Mounts(ctx)
	if err != nil {
		return err
	}
	var token string
	if !isRunning(running, m.Name) {
		if err := os.MkdirAll(m.Path, 0o750); err != nil && !mountpoint.HasStale(m.Path, c.Mounter.Data(m.Name)) {
			return err
		}
		if err := c.withdraw(ctx, o); err != nil {
			return err
		}
		err := c.asIssuer(ctx, func(ctx context.Context, issuer string) (err error) {
			token, err = dial.Issue(ctx, issuer, o)
			return err
		})
		if err != nil {
			return err
		}
	}
	switch err := c.Mounter.Mount(ctx, m, token); {
	case err != nil && token != "":
		// The caller need not undo a call that has failed. If this fails too, the next withdrawal makes up for it.
		_ = c.withdraw(ctx, o)
		if errors.Is(err, errs.TooLarge) {
			return hint.Add(err, "each volume counts once for each machine that uses it; stop some pods")
		}
		return errs.Wrap(errs.Unavailable, err, "mount %s", m.Name)
	case errors.Is(err, errs.Exists):
		return hint.Add(err, "stop its pods on this machine first")
	case err != nil:
		return errs.Wrap(errs.Unavailable, err, "mount %s", m.Name)
	}
	if _, ok := c.mountAt(m.Path, m.Name); !ok {
		return hint.Add(errs.New(errs.Unavailable, "the mount of %s is not visible at %s", m.Name, m.Path),
			"if this lasts, stop its pods on this machine, and check that the kubelet's directory is a shared mount")
	}
	return nil
}

// unmount undoes mount.
func (c *Config) unmount(ctx context.Context, m mounter.Mount, o clientlink.Order) error {
	if err := c.Mounter.Unmount(ctx, m.Name); err != nil {
		return err
	}
	if _, dead := c.mountAt(m.Path, m.Name); dead {
		if err := mountpoint.Detach(m.Path); err != nil {
			return err
		}
	}
	return c.withdraw(ctx, o)
}

// mountAt returns the topmost mount at path, and whether it is one of the client with a name. It may be dead.
func (c *Config) mountAt(path, name string) (mountpoint.Mount, bool) {
	m, _ := mountpoint.At(path)
	return m, m.Type == mountpoint.Type && m.Source == c.Mounter.Data(name)
}
