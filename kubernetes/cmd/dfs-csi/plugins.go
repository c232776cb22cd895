package main

import (
	"context"
	"log/slog"
	"os"

	"github.com/spf13/cobra"

	"dfs/internal/client"
	"dfs/kubernetes/driver"
	"dfs/kubernetes/kubeapi"
	"dfs/kubernetes/mounter"
)

const defaultState = "/var/lib/dfs-csi"

// pluginFlags are the flags that both plugins have.
type pluginFlags struct {
	endpoint, tokenFile, state string
	onHost                     bool
}

func (f *pluginFlags) register(cmd *cobra.Command) {
	set := cmd.Flags()
	set.StringVar(&f.endpoint, "endpoint", "unix:///csi/csi.sock", "`socket` on which to serve CSI")
	set.StringVar(&f.tokenFile, "token-file", "/etc/dfs/token", "`file` with the output of dfs token create --issuer")
	set.StringVar(&f.state, "state", defaultState, "`directory` for the mounter and its credentials")
}

// serve runs the plugin that create returns.
func (f *pluginFlags) serve(ctx context.Context, create func(driver.Config) (driver.Plugin, error)) error {
	remote, err := mounter.Open(f.state, f.onHost)
	if err != nil {
		return err
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	plugin, err := create(driver.Config{TokenFile: f.tokenFile, Mounter: remote, Logger: log})
	if err != nil {
		return err
	}
	go func() {
		if err := remote.CopyLog(ctx, os.Stderr); err != nil {
			log.Warn("cannot show the log of the mounter", "err", err)
		}
	}()
	return driver.Serve(ctx, f.endpoint, revision, plugin, log)
}

func newController() *cobra.Command {
	var f pluginFlags
	cmd := &cobra.Command{
		Use:   "controller",
		Short: "Create and delete volumes and snapshots",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return f.serve(cmd.Context(), func(cfg driver.Config) (_ driver.Plugin, err error) {
				var api *kubeapi.Client
				if kubeapi.InPod() {
					api, err = kubeapi.Open()
				}
				return driver.NewController(cfg, api), err
			})
		},
	}
	f.register(cmd)
	return cmd
}

func newNode() *cobra.Command {
	var f pluginFlags
	machine, _ := os.Hostname()
	cmd := &cobra.Command{
		Use:   "node",
		Short: "Mount volumes for the pods of this machine",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return f.serve(cmd.Context(), func(cfg driver.Config) (driver.Plugin, error) {
				return driver.NewNode(cfg, machine)
			})
		},
	}
	f.register(cmd)
	cmd.Flags().StringVar(&machine, "machine", machine, "unique `name` of this machine")
	cmd.Flags().BoolVar(&f.onHost, "on-host", false, "serve the mounts outside of this container, so that they outlive it")
	return cmd
}

func newMounter() *cobra.Command {
	var state string
	var start, onHost, fingerprint bool
	cmd := &cobra.Command{
		Use:    "mounter",
		Short:  "Serve the mounts of a plugin, which runs this command itself",
		Hidden: true,
		Args:   cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			switch {
			case fingerprint:
				_, err := os.Stdout.Write(client.UpgradeFingerprint("").Encode())
				return err
			case start:
				return mounter.Start(cmd.Context(), mounter.State(state), onHost)
			}
			return mounter.Serve(cmd.Context(), mounter.State(state), revision)
		},
	}
	set := cmd.Flags()
	set.StringVar(&state, "state", defaultState, "`directory` that it shares with the plugin")
	set.BoolVar(&start, "start", false, "start it in the background")
	set.BoolVar(&onHost, "on-host", false, "with --start, leave the cgroups of the caller")
	set.BoolVar(&fingerprint, "fingerprint", false, "print what a live upgrade must not change, and exit")
	return cmd
}
