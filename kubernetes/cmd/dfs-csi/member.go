package main

import (
	"context"
	"log/slog"
	"os"

	"github.com/spf13/cobra"

	"dfs/internal/leaf/errs"
	"dfs/kubernetes/kubeapi"
	"dfs/kubernetes/member"
)

func newMember() *cobra.Command {
	pod := member.Pod{Program: revision, Logger: func(level slog.Level) *slog.Logger {
		return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: level}))
	}}
	var secretFile string
	cmd := &cobra.Command{
		Use:   "member",
		Short: "Run a node of dfs as a pod of the chart's StatefulSet",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			secret, err := os.ReadFile(secretFile)
			if err != nil {
				return errs.Wrap(errs.IO, err, "read --secret-file")
			}
			pod.Secret = string(secret)
			if pod.API, err = kubeapi.Open(); err != nil {
				return err
			}
			return pod.Run(cmd.Context())
		},
	}
	cmd.PersistentFlags().StringVar(&pod.Data, "data", "/var/lib/dfs", "data directory of the node")
	cmd.Flags().StringVar(&pod.Listen, "listen", ":7940", "`host:port` to listen on")
	cmd.Flags().StringVar(&pod.Address, "advertise", "", "`host:port` that the other pods dial")
	cmd.Flags().StringVar(&pod.Zone, "zone", "", "failure domain of the machine")
	cmd.Flags().StringVar(&pod.Config, "config", "", "`directory` of the chart's ConfigMap")
	cmd.Flags().StringVar(&pod.Settings, "settings", "", "keys of node.toml, as `text`")
	cmd.Flags().StringVar(&secretFile, "secret-file", "", "`file` with the secret that all pods share")
	cmd.Flags().StringVar(&pod.Published, "publish", "", "`name` of the Secret that gets the driver's token")

	probe := func(use, short string, check func(context.Context, string) error) *cobra.Command {
		return &cobra.Command{
			Use: use, Short: short, Args: cobra.NoArgs,
			RunE: func(cmd *cobra.Command, _ []string) error { return check(cmd.Context(), pod.Data) },
		}
	}
	cmd.AddCommand(
		&cobra.Command{
			Use:   "check DIRECTORY",
			Short: "Fail unless this program can open the data of the nodes, whose Secret is mounted at DIRECTORY",
			Args:  cobra.ExactArgs(1),
			RunE:  func(_ *cobra.Command, args []string) error { return member.CheckFormats(args[0]) },
		},
		probe("ready", "Fail unless the node serves and its copies are current", member.Ready),
		probe("alive", "Fail if the node runs and does not answer", member.Alive))
	return cmd
}
