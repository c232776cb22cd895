package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"dfs/internal/api/control"
	"dfs/internal/host/mount"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/execpath"
	"dfs/internal/linux/systemd"
	"dfs/internal/rpc"
)

func newNodeReload(e *env) *cobra.Command {
	return newReload(e, "node", `Make the local node execute the binary now installed at its path and read its configuration again.
Applications pause for about a second and keep their open files, working directories and locks.

If the new binary or configuration is incompatible, the node continues unchanged and this command
says why. Listening addresses and mount options such as allow_other need a restart.`, "/var/lib/dfs", defaultNode)
}

func newClientReload(e *env) *cobra.Command {
	return newReload(e, "client", `Make a client on this machine execute the binary now installed at its path. Applications pause for a
moment and keep their open files, working directories and locks. Upgrading the Debian package does this.

If the new binary is incompatible, the client continues unchanged and this command says why.`,
		"/var/lib/dfs-client/mnt-dfs", defaultClient)
}

// newReload returns the command that upgrades a node or a client. find returns the default data directory.
func newReload(e *env, what, help, example string, find func() (string, error)) *cobra.Command {
	var data string
	cmd := &cobra.Command{
		Use:     "reload",
		Short:   "Upgrade a running " + what + " without unmounting",
		Long:    help,
		Example: fmt.Sprintf("  dfs %s reload\n  dfs %[1]s reload --data %s", what, example),
		Args:    needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			ctx := cmd.Context()
			if data == "" {
				if data, err = await(ctx, e, guessNode("."), find); err != nil {
					return err
				}
			}
			before, err := control.GetStatus(ctx, data)
			if err != nil {
				return err
			}
			if _, err := askNode(ctx, e, data, control.Reload, rpc.None{}); err != nil {
				return err
			}
			now, err := e.awaitReload(ctx, data, before)
			if err != nil {
				return err
			}
			if now.Client != nil {
				e.say("client %d now runs version %s", now.Client.Number, now.Program)
			} else {
				e.say("node %d now runs version %s", now.Node, now.Program)
			}
			if reason := now.MountProblem; now.Phase != control.Serving || reason != "" {
				e.say("the mount is waiting: %s", cmp.Or(reason, now.Reason))
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the "+what+" (default: the one mounted here)")
	return cmd
}

const (
	reloadPollInterval  = 20 * time.Millisecond
	reloadQuorumTimeout = time.Minute // a package upgrade must not wait for a quorum forever
)

// awaitReload returns the status of the node's next incarnation once it is serving, or once it has
// waited reloadQuorumTimeout for a quorum.
func (e *env) awaitReload(ctx context.Context, data string, before *control.Status) (*control.Status, error) {
	for began := time.Now(); ; {
		now, err := control.GetStatus(ctx, data)
		if err == nil && (now.Incarnation != before.Incarnation || !now.Started.Equal(before.Started)) {
			late := now.Phase == control.Waiting && time.Since(began) > reloadQuorumTimeout
			if now.Phase == control.Serving || late {
				return now, nil
			}
		}
		if err != nil && errors.Is(syscall.Kill(before.PID, 0), syscall.ESRCH) {
			err := errs.New(errs.Unavailable, "the new binary exited, and the files that were open are invalid")
			if before.Client != nil {
				log := filepath.Join(data, control.ClientLogName)
				return nil, hint.Add(err, "its log says why: less %s", hint.Quote(log))
			}
			return nil, hint.Add(err, "its log says why%s", systemd.Local.Choose(data, ": journalctl -u dfs", ""))
		}
		if !tasks.Sleep(ctx, reloadPollInterval) {
			return nil, ctx.Err()
		}
	}
}

const (
	// fingerprintFlag makes a binary print its upgrade fingerprint instead of running a node.
	fingerprintFlag = "succession"
	// upgradeStateVariable passes the upgrade state across execve(2).
	upgradeStateVariable = "DFS_ESTATE"
)

func (e *env) registerFingerprintFlag(set *pflag.FlagSet) {
	set.BoolVar(&e.printFingerprint, fingerprintFlag, false, "print the upgrade fingerprint and exit")
	if err := set.MarkHidden(fingerprintFlag); err != nil {
		panic(err) // the flag was registered above
	}
}

// reload returns the hooks that check and execute a new binary. Exec fails once ctx is cancelled.
// ours returns the upgrade fingerprint of this binary.
func (e *env) reload(ctx context.Context, ours func() (mount.Fingerprint, error), restart string) *mount.Reload {
	installed := &installation{ours: ours}
	return &mount.Reload{
		Check:     func(ctx context.Context) (int, error) { return installed.check(ctx, restart) },
		Installed: installed.examine,
		Exec: func(state *mount.Upgrade) error {
			path, err := execpath.Get()
			if err != nil {
				return err
			}
			text, undo, err := state.Pass()
			if err != nil {
				return err
			}
			defer undo()
			e.notify("RELOADING=1")
			if err := ctx.Err(); err != nil { // exec would lose the shutdown request
				return err
			}
			return errs.Wrap(errs.IO, syscall.Exec(path, os.Args, append(os.Environ(), upgradeStateVariable+"="+text)),
				"execute %s", path)
		},
	}
}

// unsetPWDAfterReload prevents a deadlock in a reloaded node that was started inside its own mount:
// os.Getwd stats $PWD, and the mount is paused.
func unsetPWDAfterReload() {
	if _, ok := os.LookupEnv(upgradeStateVariable); ok {
		_ = os.Unsetenv("PWD") // cannot fail for a valid name
	}
}

// inheritedState returns the upgrade state from the previous binary, or nil on a normal start.
func inheritedState() (*mount.Upgrade, error) {
	text, ok := os.LookupEnv(upgradeStateVariable)
	if !ok {
		return nil, nil
	}
	if err := os.Unsetenv(upgradeStateVariable); err != nil {
		return nil, errs.Wrap(errs.IO, err, "change the environment")
	}
	return mount.Inherit(text)
}
