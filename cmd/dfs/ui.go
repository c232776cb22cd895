package main

import (
	"encoding/json"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/ui"
	"dfs/internal/leaf/hint"

	"github.com/spf13/cobra"
)

func newUI(e *env) *cobra.Command {
	var port uint16
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "ui MOUNT",
		Short: "Browse history and the cluster in a web browser",
		Long: `Serve a web page for a mount, or for a directory in one, and print its address. The page shows the
files at any retained moment, who changed them, deleted files, snapshots, the versions of a text or
an image side by side, and the state of the cluster. It searches by name, downloads and restores
files, and undoes restores. The command runs until it is interrupted.

The page has the rights of the user who starts the command. It is served only on the loopback
interface, and only to requests with the token in the address, so keep the address private.`,
		Example: `  dfs ui /mnt/dfs
  dfs ui ~/project                  # only this directory
  ssh -t -L 8080:127.0.0.1:8080 server dfs ui --port 8080 /mnt/dfs`,
		Args: needArgs("MOUNT"),
		ValidArgsFunction: func(_ *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
			if len(args) > 0 {
				return nil, cobra.ShellCompDirectiveNoFileComp
			}
			return nil, cobra.ShellCompDirectiveFilterDirs
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			top, err := mountcall.ResolveDir(args[0])
			if err != nil {
				return err
			}
			server, err := ui.New(top)
			if err != nil {
				return err
			}
			l, err := ui.Listen(port)
			if err != nil {
				return refused{hint.Add(err, "choose another --port, or leave it out")}
			}
			defer l.Close()
			if !asJSON {
				e.say("open this address in a browser; Ctrl-C stops the server")
				e.print("%s\n", server.URL(l))
			} else if err := json.NewEncoder(e.stdout).Encode(map[string]string{"url": server.URL(l)}); err != nil {
				return err
			}
			return server.Serve(cmd.Context(), l)
		},
	}
	cmd.Flags().Uint16Var(&port, "port", 0, "listen on this `PORT` of 127.0.0.1 (default: a free one)")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print the address as JSON")
	return cmd
}
