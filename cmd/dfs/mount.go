package main

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/client"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"

	"github.com/spf13/cobra"
)

const mountHelp = `Mount a cluster's filesystem on a machine that is not one of its nodes. The machine stores no files
and does not vote. It needs a synchronized clock and must be able to reach every node.

The first mount needs a token from dfs token create --client. It saves the client's credentials in a
data directory, from which later mounts take them. The default directory is named after the mount
point, below /var/lib/dfs-client for root and ~/.local/state/dfs-client for other users. Credentials
serve one mount at a time.

The command returns once the filesystem is mounted. The process that serves it writes to the file
"log" in the data directory, and ends with umount. With the data directory as the source, mount -t
dfs and /etc/fstab work too:

  /var/lib/dfs-client/mnt-dfs  /mnt/dfs  dfs  _netdev  0 0

Options for -o, separated by commas:

  ro                    mount read-only, even if the token allows writing
  noatime               reads do not update access times
  noexec                do not execute programs
  suid, dev             honour set-user-ID bits and device nodes; needs root
  allow_other           other users may use the mount; the default for root, or noallow_other
  addr=HOST:PORT        try this node first, for example after all nodes have moved
  memory=160MiB         soft memory limit, which also bounds the number of cached files
  timeout=30s           how long to wait for the cluster when mounting; 0 waits forever
  soft=30s              fail with EIO after this long without a quorum; omit to wait
  consistency=, cache=, leases=, history=, log_level=     as in dfs node --help`

// mountFlags are the flags of dfs mount.
type mountFlags struct {
	data       string
	options    []string
	foreground bool
	sloppy     bool
	fake       bool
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
			if err != nil || f.fake {
				return err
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
	// mount(8) passes these to its helpers.
	set.BoolP("no-mtab", "n", false, "")
	set.BoolP("verbose", "v", false, "")
	set.StringP("types", "t", "", "")
	for _, name := range []string{"no-mtab", "verbose", "types"} {
		set.Lookup(name).Hidden = true
	}
	return cmd
}

// config returns the token, or "", and the validated configuration of a command line.
func (f *mountFlags) config(args []string) (token string, c client.Config, err error) {
	c.Timeout, c.Memory, c.Data = client.DefaultTimeout, client.DefaultMemory, f.data
	if c.Mount, err = filepath.Abs(args[len(args)-1]); err != nil {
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
		c.Data = args[0]
	}
	if c.Data == "" {
		if c.Data, err = client.DefaultData(c.Mount); err != nil {
			return "", c, err
		}
	}
	if err := c.SetOptions(strings.Join(f.options, ","), f.sloppy); err != nil {
		return "", c, usage{hint.Add(err, "dfs mount --help")}
	}
	c.Config = c.WithDefaults()
	return token, c, c.Validate()
}

// mount enrolls the client if necessary, and serves the mount here or in a new process.
func (e *env) mount(ctx context.Context, token string, c client.Config, f *mountFlags) error {
	if f.foreground {
		becomeFlusher()
	}
	err := errors.Join(mountpoint.CheckFUSE("/dev/fuse"), mountpoint.Check(c.Mount, c.Data))
	if err == nil {
		err = client.Enroll(ctx, token, c)
	}
	if err != nil {
		return refused{err}
	}
	if f.foreground {
		return e.serveClient(ctx, c)
	}
	if err := startClient(ctx, c, f); err != nil {
		return refused{err}
	}
	if token != "" {
		e.say("%s is mounted, credentials in %s", c.Mount, c.Data)
	}
	return nil
}

// serveClient runs a client mount until it is unmounted or ctx is cancelled.
func (e *env) serveClient(ctx context.Context, c client.Config) error {
	outliveTerminal()
	ready := false
	err := client.Run(ctx, c, client.Options{
		Program: binaryVersion(), Watchdog: true, LimitMemory: true,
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

// startClient runs dfs mount --foreground in a new session and waits until it has mounted.
func startClient(ctx context.Context, c client.Config, f *mountFlags) error {
	self, err := executable()
	if err != nil {
		return err
	}
	log, err := os.OpenFile(filepath.Join(c.Data, client.LogName), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return errs.Wrap(errs.IO, err, "open the log of the client")
	}
	defer log.Close()
	before, err := log.Stat()
	if err != nil {
		return errs.Wrap(errs.IO, err, "open the log of the client")
	}
	cmd := exec.Command(self, "mount", "--foreground", "--sloppy", "-o", strings.Join(f.options, ","), c.Data, c.Mount)
	cmd.Args[0] = "dfs" // the binary may be a copy named mountHelperName
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = "/", log, log, &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return errs.Wrap(errs.IO, err, "start the client")
	}
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	poll := time.NewTicker(20 * time.Millisecond)
	defer poll.Stop()
	for {
		select {
		case <-ctx.Done():
			_ = cmd.Process.Signal(syscall.SIGTERM)
			<-exited
			return ctx.Err()
		case <-exited:
			text, next := devcluster.LastError(log.Name(), before.Size())
			return hint.Add(errs.New(errs.Unavailable, "%s", text), "%s", next)
		case <-poll.C:
			st, err := control.GetStatus(ctx, c.Data)
			if err == nil && st.PID == cmd.Process.Pid && st.Phase == control.Serving {
				return nil
			}
		}
	}
}

// mountHelperName is the name under which mount(8) runs this program for -t dfs.
const mountHelperName = "mount.dfs"

// mountHelperCode translates an exit code to those of mount(8).
func mountHelperCode(code int) int {
	const incorrectInvocation, mountFailure = 1, 32
	switch code {
	case exitOK:
		return exitOK
	case exitUsage:
		return incorrectInvocation
	}
	return mountFailure
}
