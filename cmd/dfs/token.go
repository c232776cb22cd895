package main

import (
	"context"
	"time"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/ids"
	"dfs/internal/node/config"
	"dfs/internal/node/membership"

	"github.com/spf13/cobra"
)

func newToken(e *env) *cobra.Command {
	token := &cobra.Command{
		Use:     "token",
		Short:   "Manage join tokens",
		Example: "  dfs token create --expires 15m",
		RunE:    runGroup,
	}
	token.AddCommand(newTokenCreate(e))
	return token
}

func newTokenCreate(e *env) *cobra.Command {
	var data string
	var expires time.Duration
	cmd := &cobra.Command{
		Use:   "create",
		Short: "Print a token that admits one node",
		Long: `Print a token for dfs join. It admits one node, through any running member, until it expires.
Treat it as a password.`,
		Example: `  dfs token create
  dfs token create --expires 15m --data /var/lib/dfs`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.printToken(cmd.Context(), data, expires, 0)
		},
	}
	tokenFlags(cmd, &data, &expires)
	return cmd
}

func tokenFlags(cmd *cobra.Command, data *string, expires *time.Duration) {
	cmd.Flags().StringVar(data, "data", "", "data directory of the node (default: the one mounted here)")
	cmd.Flags().DurationVar(expires, "expires", membership.DefaultLifetime, "how long the token can be used")
}

// printToken requests a token and prints it. replace is the ID that the new node takes over, or 0.
func (e *env) printToken(ctx context.Context, data string, expires time.Duration, replace ids.NodeID) error {
	if expires < time.Second {
		return usageError("for example: --expires 15m", "--expires %v is less than a second", expires)
	}
	resp, err := e.askNode(ctx, data, control.Request{
		Command: control.CommandToken, Lifetime: int64(expires / time.Second), Node: replace,
	})
	if err != nil {
		return err
	}
	e.print("%s\n", resp.Token)
	return nil
}

// parseNode parses a node ID.
func parseNode(cmd *cobra.Command, text string) (ids.NodeID, error) {
	id, err := config.ParseID(text)
	if err != nil {
		return 0, usage{hint.Add(errs.Wrap(errs.Invalid, err, "%s", cmd.CommandPath()), "dfs status shows the numbers")}
	}
	return id, nil
}
