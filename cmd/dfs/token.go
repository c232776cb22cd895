package main

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/cli/describe"
	"dfs/internal/client/dial"
	"dfs/internal/host/config"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/membership"
	"dfs/internal/rpc"
)

func newToken(e *env) *cobra.Command {
	token := &cobra.Command{
		Use:     "token",
		Short:   "Manage the tokens that admit nodes and clients",
		Example: "  dfs token create --expires 15m\n  dfs token create --client\n  dfs token list",
		RunE:    runGroup,
	}
	token.AddCommand(newTokenCreate(e), newTokenList(e), newTokenRevoke(e))
	return token
}

func newTokenCreate(e *env) *cobra.Command {
	var data, dir string
	var expires time.Duration
	var objects []string
	var forClient, readOnly, issuer bool
	cmd := &cobra.Command{
		Use:   "create",
		Short: "Print a token that admits one node or client",
		Long: `Print a token for dfs join, or with --client for dfs mount. It admits one node or client, through any
running member, until it expires. Treat it as a password.

The nodes enforce --read-only and --path for as long as the client exists. DIR is a directory in a
mount on this machine, or else a path from the root of the filesystem. The client sees it as its
root, even if it is renamed later.

With --objects, the client is a Go program that calls those replicated objects, and can mount nothing.
A * in a name stands for any text. A client without --objects has no access to objects.

With --issuer, the token is for a program that admits clients itself, such as the Kubernetes driver.
It can be used any number of times, for ten years by default, to admit and revoke clients at or below
DIR. Those can set the quotas and delete the snapshots below DIR. dfs keys rotate makes it void.`,
		Example: `  dfs token create
  dfs token create --expires 15m --data /var/lib/dfs
  dfs token create --client --read-only --path /mnt/dfs/datasets
  dfs token create --client --objects 'orders,stock-*'
  dfs token create --issuer --path /mnt/dfs/kubernetes`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if issuer && (forClient || readOnly || cmd.Flags().Changed("objects")) {
				return usageError("for example: --issuer --path DIR",
					"--issuer excludes --client, --read-only and --objects")
			}
			if issuer && !cmd.Flags().Changed("expires") {
				expires = identity.MaxIssuerLifetime
			}
			if !forClient && !issuer && (readOnly || cmd.Flags().Changed("path")) {
				return usageError("add --client", "--read-only and --path apply only to client tokens")
			}
			if cmd.Flags().Changed("objects") && (!forClient || len(objects) == 0 || cmd.Flags().Changed("path")) {
				return usageError("for example: --client --objects orders",
					"--objects needs --client and a name, and excludes --path")
			}
			if !forClient && !issuer {
				return e.printToken(cmd.Context(), data, expires, 0)
			}
			req := control.ClientTokenRequest{Lifetime: expires, ReadOnly: readOnly, Objects: objects, Issuer: issuer}
			if cmd.Flags().Changed("path") {
				if req.Path, data, err = e.filesystemPath(cmd.Context(), dir, data); err != nil {
					return err
				}
			}
			return requestToken(cmd.Context(), e, data, expires, control.CreateClientToken, req)
		},
	}
	tokenFlags(cmd, &data, &expires)
	cmd.Flags().BoolVar(&forClient, "client", false, "admit a client mount instead of a node")
	cmd.Flags().BoolVar(&issuer, "issuer", false, "let a program admit and revoke clients")
	cmd.Flags().BoolVar(&readOnly, "read-only", false, "the client may not change anything")
	cmd.Flags().StringVar(&dir, "path", "", "confine the client to the directory `DIR`")
	cmd.Flags().StringSliceVar(&objects, "objects", nil, "admit a program that calls the objects with these `NAMES`")
	return cmd
}

// filesystemPath returns the path of dir from the root of the filesystem. If dir is in a mount and
// data is empty, it also returns the data directory of that mount.
func (e *env) filesystemPath(ctx context.Context, dir, data string) (inside, node string, err error) {
	if dir == "" {
		return "", "", usageError("leave it out to grant the whole filesystem", "--path is empty")
	}
	if guessNode(dir) == "" {
		return dir, data, nil
	}
	var top unix.Stat_t
	found, err := await(ctx, e, guessNode(dir), func() (mountcall.Target, error) {
		t, err := mountcall.ResolveDir(dir)
		if err == nil {
			err = unix.Stat(t.Mount.Dir, &top)
		}
		return t, err
	})
	switch {
	case err != nil:
		return "", "", err
	case found.Time != "":
		return "", "", usageError("name a directory in the present", "%s is in history", dir)
	case ids.Ino(top.Ino) != ids.RootIno || dial.IsEnrolled(found.Mount.Source):
		return "", "", usageError("name it below the mount point of a node",
			"%s is in a bind mount or a client mount", dir)
	}
	return filepath.Join("/", found.Path), cmp.Or(data, found.Mount.Source), nil
}

func newTokenList(e *env) *cobra.Command {
	var data string
	var asJSON bool
	cmd := &cobra.Command{
		Use:     "list",
		Short:   "List the tokens of the cluster",
		Long:    "List the join and client tokens, until a day after they expire. An ID cannot be used as a token.",
		Example: "  dfs token list\n  dfs token list --json",
		Args:    needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			tokens, err := askNode(cmd.Context(), e, data, control.ListTokens, rpc.None{})
			if err != nil {
				return err
			}
			if asJSON {
				return printList(e.stdout, tokens)
			}
			w := tabwriter.NewWriter(e.stdout, 0, 0, 2, ' ', 0)
			fmt.Fprintln(w, "ID\tSTATE\tEXPIRES\tADMITS")
			for _, t := range tokens {
				fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", t.ID, t.State, t.Expires.Local().Format(time.RFC3339), admitsText(t))
			}
			return w.Flush()
		},
	}
	cmd.Flags().StringVar(&data, "data", "", nodeDataUsage)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func admitsText(t control.Token) string {
	switch {
	case t.UsedBy != 0:
		return fmt.Sprintf("client %d, %s", t.UsedBy, describe.Access(t.ReadOnly, t.Path, t.Objects))
	case t.Issuer:
		return "any number of clients in " + cmp.Or(t.Path, "/")
	case t.Client:
		return "a client, " + describe.Access(t.ReadOnly, t.Path, t.Objects)
	case t.Replace != 0:
		return fmt.Sprintf("a replacement for node %d", t.Replace)
	}
	return "a node"
}

func newTokenRevoke(e *env) *cobra.Command {
	var data string
	cmd := &cobra.Command{
		Use:   "revoke ID|TOKEN",
		Short: "Make a token unusable",
		Long: `Make a token unusable, given the token itself or its ID from dfs token list. A node or client that it
has already admitted is not affected; see dfs node remove and dfs client revoke.`,
		Example: "  dfs token revoke 3fa94c07d1e2",
		Args:    needArgs("a token or its ID"),
		RunE: func(cmd *cobra.Command, args []string) error {
			t, err := askNode(cmd.Context(), e, data, control.RevokeToken, args[0])
			if err != nil {
				return err
			}
			e.say("revoked token %s", t.ID)
			if t.Issuer {
				e.say("the clients that it has admitted keep their access: dfs client list")
			} else if t.UsedBy != 0 {
				e.say("it has already admitted a client; to end its access: dfs client revoke %d", t.UsedBy)
			} else if t.State == control.TokenUsed && !t.Client {
				e.say("a node has already presented it; check the list of nodes: dfs status")
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&data, "data", "", nodeDataUsage)
	return cmd
}

func tokenFlags(cmd *cobra.Command, data *string, expires *time.Duration) {
	cmd.Flags().StringVar(data, "data", "", nodeDataUsage)
	cmd.Flags().DurationVar(expires, "expires", membership.DefaultLifetime, "how long the token can be used")
}

// printToken requests a token and prints it. replace is the ID that the new node takes over, or 0.
func (e *env) printToken(ctx context.Context, data string, expires time.Duration, replace ids.NodeID) error {
	req := control.TokenRequest{Lifetime: expires, Replace: replace}
	return requestToken(ctx, e, data, expires, control.CreateToken, req)
}

// requestToken sends a request for a token of either kind, and prints the token.
func requestToken[Req any](
	ctx context.Context, e *env, data string, expires time.Duration,
	create control.Command[Req, control.NewToken], req Req,
) error {
	if expires < time.Second {
		return usageError("for example: --expires 15m", "--expires %v is less than a second", expires)
	}
	resp, err := askNode(ctx, e, data, create, req)
	if err != nil {
		return err
	}
	if resp.Unlisted {
		e.say("there is no quorum, so dfs token list will not show this token until it is used")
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
