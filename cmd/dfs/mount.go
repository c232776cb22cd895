package main

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"dfs/fusefs"
	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/client"
	"dfs/internal/client/dial"
	"dfs/internal/host/mount"
	"dfs/internal/identity"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/execpath"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/linux/watchdog"

	"github.com/spf13/cobra"
)

const mountHelp = `Mount a cluster's filesystem on a machine that is not one of its nodes. The machine stores no files
and does not vote. It needs a synchronized clock and must be able to reach every node.

The first mount needs a token from dfs token create --client. It saves the client's credentials in a
data directory, from which later mounts take them. The default directory is named after the mount
point, below /var/lib/dfs-client for root and ~/.local/state/dfs-client for other users. Credentials
serve one mount at a time.

The command returns once the filesystem is mounted. The process that serves it writes to the file
"log" in the data directory, is restarted if it dies, and ends with umount. With the data directory
as the source, mount -t dfs and /etc/fstab work too:

  /var/lib/dfs-client/mnt-dfs  /mnt/dfs  dfs  _netdev,nosuid,nodev  0 0

Options for -o, separated by commas, are those that mount(8) has for every filesystem, and:

  suid, dev             honour set-user-ID bits and device nodes; needs root; the default for mount(8)
  allow_other           other users may use the mount; the default for root, or noallow_other
  addr=HOST:PORT        try this node first, for example after all nodes have moved
  memory=160MiB         soft memory limit, which also bounds the number of cached files
  bg                    mount even if no node answers, and keep trying; the default for mount(8)
  fg                    fail if no node answers within timeout; the default for dfs mount
  timeout=30s           how long fg waits for the cluster; 0 waits forever
  soft=30s              fail with EIO after this long without a quorum; omit to wait
  metrics=HOST:PORT     serve Prometheus metrics there, unencrypted
  remount               change the options of a mount; open files stay valid
  cache=, leases=, history=, log_level=                   as in dfs node --help`

// mountFlags are the flags of dfs mount.
type mountFlags struct {
	data       string
	options    []string
	foreground bool
	sloppy     bool
	fake       bool
	verbose    bool
}

func newMount(e *env) *cobra.Command {
	var f mountFlags
	cmd := &cobra.Command{
		Use:   "mount [TOKEN|DIR] MOUNTPOINT",
		Short: "Mount a cluster as a client",
		Long:  mountHelp,
		Example: `  dfs mount dfsc_… /mnt/dfs
  dfs mount /mnt/dfs                # again, with the saved credentials
  dfs mount /etc/dfs-client /mnt/dfs -o ro,noatime`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 && !identity.IsToken(args[0]) {
				return nil
			}
			return needArgs("a token", "a mount point")(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			token, c, err := f.config(args)
			switch {
			case err != nil || f.fake:
				return err
			case e.printFingerprint:
				e.print("%s", client.UpgradeFingerprint(c.Data).Encode())
				return nil
			case slices.Contains(strings.Split(f.list(), ","), "remount"):
				return e.remount(cmd.Context(), c, f.list())
			}
			return e.mount(cmd.Context(), token, c, &f)
		},
	}
	set := cmd.Flags()
	set.StringVar(&f.data, "data", "", "data directory of the client (default: named after the mount point)")
	set.StringArrayVarP(&f.options, "options", "o", nil, "mount `options`")
	set.BoolVar(&f.foreground, "foreground", false, "serve the mount until SIGINT, SIGTERM, SIGHUP or umount")
	set.BoolVarP(&f.sloppy, "sloppy", "s", false, "ignore unknown mount options")
	set.BoolVarP(&f.fake, "fake", "f", false, "only check the command line")
	set.BoolVarP(&f.verbose, "verbose", "v", false, "say what was mounted")
	e.registerFingerprintFlag(set)
	// mount(8) passes these to its helpers.
	set.BoolP("no-mtab", "n", false, "")
	set.StringP("types", "t", "", "")
	for _, name := range []string{"no-mtab", "types"} {
		set.Lookup(name).Hidden = true
	}
	return cmd
}

func (f *mountFlags) list() string { return strings.Join(f.options, ",") }

// config returns the token, or "", and the validated configuration of a command line.
func (f *mountFlags) config(args []string) (token string, c client.Config, err error) {
	data := f.data
	path, err := filepath.Abs(args[len(args)-1])
	if err != nil {
		return "", c, errs.Wrap(errs.Invalid, err, "mount point")
	}
	switch {
	case len(args) == 1:
	case identity.IsToken(args[0]):
		token = args[0]
	case f.data != "":
		return "", c, usageError("copy the whole line that dfs token create --client printed",
			"with --data, the first argument must be a token")
	default:
		data = args[0]
	}
	if data == "" {
		if data, err = client.DefaultData(path); err != nil {
			return "", c, err
		}
	}
	if c, err = client.NewConfig(data, path, f.list(), f.sloppy); err != nil {
		return "", c, usage{hint.Add(err, "dfs mount --help")}
	}
	return token, c, nil
}

// mount enrolls the client if necessary, and serves the mount here or in a new process.
func (e *env) mount(ctx context.Context, token string, c client.Config, f *mountFlags) error {
	if f.foreground {
		becomeFlusher()
	}
	upgrade, err := inheritedState()
	if err != nil {
		return err
	}
	if keeper := watchdog.FindKeeper(); f.foreground && (upgrade != nil || keeper != nil) {
		return e.serveClient(ctx, c, upgrade, keeper) // an earlier process has made the checks
	}
	if m, _ := mountpoint.At(c.Mount); m.Source == c.Data && token == "" && !f.foreground {
		if _, err := control.GetStatus(ctx, c.Data); err == nil {
			e.say("%s is already mounted", c.Mount) // mount -a does not recognize it, and must succeed
			return nil
		}
	}
	err = errors.Join(mountpoint.CheckFUSE("/dev/fuse"), mountpoint.Check(c.Mount, c.Data))
	if err == nil {
		err = client.Enroll(ctx, token, c)
	}
	if err != nil {
		return refused{err}
	}
	if hidden := mountpoint.Hidden(c.Mount); hidden != nil {
		e.say("warning: %s", hint.Text(hidden))
	}
	if f.foreground {
		return e.serveClient(ctx, c, nil, nil)
	}
	if err := startClient(ctx, c, f); err != nil {
		return refused{err}
	}
	st, err := control.GetStatus(ctx, c.Data)
	if err == nil {
		for _, limit := range st.Limits {
			e.say("warning: %s", limit.Text)
		}
	}
	if err == nil && st.Phase != control.Serving {
		e.say("%s is mounted, but calls wait until the cluster answers: %s", c.Mount, st.Reason)
	} else if token != "" || f.verbose {
		e.say("%s is mounted, credentials in %s", c.Mount, c.Data)
	}
	return nil
}

// remount changes the options of the mount of c. The mount of a node takes its own from node.toml, so there
// it changes only the kernel's flags.
func (e *env) remount(ctx context.Context, c client.Config, options string) error {
	m, _ := mountpoint.At(c.Mount)
	if m.Type != mountpoint.Type {
		return refused{errs.New(errs.NotFound, "dfs is not mounted at %s", c.Mount)}
	}
	if !dial.IsEnrolled(m.Source) {
		return mountpoint.Remount(c.Mount, c.Flags)
	}
	_, err := control.Remount.Call(ctx, m.Source, options)
	return err
}

// serveClient runs a client mount until it is unmounted or ctx is cancelled.
func (e *env) serveClient(ctx context.Context, c client.Config, upgrade *mount.Upgrade, keeper *watchdog.Keeper) error {
	outliveTerminal()
	watchdog.ReleaseGuard()
	fingerprint := func() (mount.Fingerprint, error) { return client.UpgradeFingerprint(c.Data), nil }
	reload := e.reload(ctx, fingerprint, "mount it again")
	exec := reload.Exec
	reload.Exec = func(u *mount.Upgrade) error {
		return watchdog.GuardExec(ctx, c.Mount, c.Data, func() error { return exec(u) })
	}
	ready := false
	err := client.Run(ctx, c, client.Options{
		Program:  dataformat.Self().Version(),
		Watchdog: true, LimitMemory: true, Upgrade: upgrade, Keeper: keeper, Reload: reload,
		Logger: slog.New(slog.NewTextHandler(e.stderr, &slog.HandlerOptions{Level: c.Level()})),
		Ready: func() {
			ready = true
			e.say("%s is mounted, credentials in %s", c.Mount, c.Data)
			e.notify("READY=1")
		},
	})
	if err != nil && !ready {
		return refused{err}
	}
	return err
}

// startClient runs dfs mount --foreground under a keeper, and waits until it has mounted.
func startClient(ctx context.Context, c client.Config, f *mountFlags) error {
	self, err := execpath.Get()
	if err != nil {
		return err
	}
	log, err := os.OpenFile(filepath.Join(c.Data, control.ClientLogName), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return errs.Wrap(errs.IO, err, "open the log of the client")
	}
	defer log.Close()
	before, err := log.Stat()
	if err != nil {
		return errs.Wrap(errs.IO, err, "open the log of the client")
	}
	err = watchdog.StartKeeper(ctx, watchdog.Service{
		Path: self, Args: []string{"dfs", "mount", "--foreground", "--sloppy", "-o", f.list(), c.Data, c.Mount},
		Source: c.Data, Final: []int{exitOK, exitRefused, exitNotMember}, Pause: fusefs.OrphanDelay,
	}, log)
	if errors.Is(err, errs.Unavailable) {
		text, next := devcluster.LastError(log.Name(), before.Size())
		return cmp.Or(ctx.Err(), hint.Add(errs.New(errs.Unavailable, "%s", text), "%s", next))
	}
	return err
}
