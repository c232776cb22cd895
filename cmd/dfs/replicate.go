package main

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"dfs/internal/api/control"
	"dfs/internal/host/config"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/lograte"
	"dfs/internal/service"
	"dfs/internal/streams"
	"dfs/internal/streams/socket"

	"github.com/spf13/cobra"
)

const replicateHelp = `Run one copy of an unmodified server, such as redis-server or memcached. Run the same command
beside each node that should have a copy. Clients connect to any copy, and see one server.

The cluster orders and stores all that clients send, and each copy executes it with the same clock and
the same random numbers. The server opens no port itself. Killing a server, a copy or a node loses no
acknowledged write. With --sync, neither does killing all of them, or a power failure.

When the log reaches --log-limit, one copy replaces it by a snapshot, which clients do not notice. A copy
that returns replays only the log since then. The copies compare their states, and one that differs
stops serving and rebuilds itself. dfs status lists the services and their copies.

--export writes the data to a file while the service runs. --import creates a service from such a file,
or from the server's own dump. To change the server or its arguments, stop all copies and start one with
--replace. To remove a service and its data, stop all copies and use --delete.`

type replicateFlags struct {
	service.Config
	skip []int64

	// The actions, which run no copy.
	delete, restart      bool
	exportTo, importFrom string
	discardFlags
}

func newReplicate(e *env) *cobra.Command {
	var r replicateFlags
	r.LogLimit = service.DefaultLogLimit
	r.ClientBuffer = service.DefaultClientBuffer
	cmd := &cobra.Command{
		Use:   "replicate --name NAME --listen ADDRESS [flags] -- SERVER [ARGUMENT...]",
		Short: "Replicate an unmodified server, such as Redis or memcached",
		Long:  replicateHelp,
		Example: `  dfs replicate --data /var/lib/dfs --name cache --listen 127.0.0.1:6379 -- redis-server
  dfs replicate --name sessions --listen :11211 --sync -- memcached -m 1024
  dfs replicate --name cache --listen :6379 --replace -- redis-server --databases 32
  dfs replicate --name cache --export cache.tar.zst
  dfs replicate --name cache --import /var/lib/redis/dump.rdb -- redis-server
  dfs replicate --name cache --delete`,
		RunE: func(cmd *cobra.Command, args []string) error {
			r.Command = args
			if err := r.check("for example: " + firstExample(cmd)); err != nil {
				return err
			}
			return e.replicate(cmd.Context(), &r)
		},
	}
	f := cmd.Flags()
	f.SetInterspersed(false) // the flags after the server's name are its own
	f.StringVar(&r.Data, "data", "", "data directory of the node (default: the one mounted here)")
	f.StringVar(&r.Name, "name", "", "name of the service, the same for all its copies")
	f.StringVar(&r.Listen, "listen", "", "`address` on which this copy accepts clients, as HOST:PORT")
	f.BoolVar(&r.Sync, "sync", false, "reply only when the request is on the disks of all replicas")
	f.Var((*sizeFlag)(&r.LogLimit), "log-limit", "store a snapshot when the log has this size")
	f.Var((*sizeFlag)(&r.ClientBuffer), "client-buffer", "unread replies of a client at which the server waits")
	f.StringVar(&r.TLS.Cert, "tls-cert", "", "require TLS of clients, with the certificate in this `file`")
	f.StringVar(&r.TLS.Key, "tls-key", "", "`file` with the key of that certificate")
	f.StringVar(&r.TLS.ClientCA, "tls-client-ca", "", "require a client certificate from an authority in this `file`")
	f.DurationVar(&r.CheckInterval, "check-interval", service.DefaultCheckInterval,
		"least time between comparisons of the copies")
	f.DurationVar(&r.Timeout, "timeout", service.DefaultTimeout,
		"close clients that wait this long for a quorum or the server")
	f.DurationVar(&r.StepTimeout, "step-timeout", service.DefaultStepTimeout,
		"restart a server that is busy for this long")
	f.BoolVar(&r.Replace, "replace", false, "make this the command of the existing service")
	f.Int64SliceVar(&r.skip, "skip", nil, "never execute this `entry`, which kills the server")
	f.BoolVar(&r.Force, "force", false,
		"accept a replay that may differ from what clients saw, or an import that is older or does not fit")
	f.StringVar(&r.exportTo, "export", "", "write the service's data to this `file`, or with - to standard output")
	f.StringVar(&r.importFrom, "import", "", "create the service from the export or dump at this `path`, and exit")
	f.BoolVar(&r.restart, "restart", false, "restart all servers from their data, which closes all connections")
	f.BoolVar(&r.delete, "delete", false, "delete the service and its data, after asking")
	r.discardFlags.addTo(cmd)
	return cmd
}

func (r *replicateFlags) check(example string) error {
	var actions []string
	for flag, set := range map[string]bool{
		"--delete": r.delete, "--restart": r.restart, "--export": r.exportTo != "", "--import": r.importFrom != "",
	} {
		if set {
			actions = append(actions, flag)
		}
	}
	slices.Sort(actions)
	switch _, _, badAddress := net.SplitHostPort(r.Listen); {
	case r.Name == "":
		return usageError(example, "dfs replicate needs --name")
	case streams.CheckName(r.Name) != nil:
		return usageError(example, "%v", streams.CheckName(r.Name))
	case len(actions) > 1:
		return usageError("dfs replicate --help", "%s exclude each other", strings.Join(actions, " and "))
	case (r.delete || r.restart) && len(r.Command) > 0:
		return usageError("dfs replicate --name "+r.Name+" "+actions[0], "%s takes no server", actions[0])
	case len(actions) > 0 && (r.Replace || len(r.skip) > 0):
		return usageError("dfs replicate --help", "--replace and --skip cannot be combined with %s", actions[0])
	case r.delete:
		return nil
	case r.yes || r.dryRun:
		return usageError(example, "--yes and --dry-run need --delete")
	case len(r.Command) == 0 && !r.restart && r.exportTo == "":
		return usageError(example, "dfs replicate needs the server's command, after --")
	case len(actions) > 0: // --listen is ignored, so that an action can be added to the command of a copy
	case r.Listen == "":
		return usageError(example, "dfs replicate needs --listen")
	case badAddress != nil:
		return usageError(example, "--listen %q is not of the form HOST:PORT", r.Listen)
	}
	if err := r.Validate(); err != nil {
		return usageError("dfs replicate --help", "%v", err)
	}
	return nil
}

func (e *env) replicate(ctx context.Context, r *replicateFlags) (err error) {
	if r.Data == "" {
		if r.Data, err = await(ctx, e, guessNode("."), defaultNode); err != nil {
			return err
		}
	}
	// Later the copy waits for its node, but at the start a missing one is more likely a mistake.
	if _, err := control.GetStatus(ctx, r.Data); err != nil {
		return err
	}
	r.Dial = socket.Dialer(r.Data)
	r.Logger = lograte.Limit(slog.New(slog.NewTextHandler(e.stderr, nil)))
	starting, started := context.WithCancel(ctx)
	defer started()
	act := func(done string, action func() error) error {
		go e.explain(starting, r.Data)
		err := action()
		if err == nil {
			e.say("%s", done)
		}
		return err
	}
	switch {
	case r.delete:
		effect := func() (string, error) { return "would delete service " + r.Name + " and all its data\n", nil }
		if ok, err := e.approve(ctx, r.discardFlags, false, effect); !ok {
			return err
		}
		return act("deleted service "+r.Name, func() error { return service.Delete(ctx, r.Dial, r.Data, r.Name) })
	case r.restart:
		return act("restarted the servers of service "+r.Name,
			func() error { return service.Restart(ctx, r.Dial, r.Data, r.Name) })
	case r.importFrom != "":
		return act("created service "+r.Name+" from "+r.importFrom+"; now start its copies, without --import",
			func() error { return service.Import(ctx, r.Config, r.importFrom) })
	case r.exportTo != "":
		return act("exported service "+r.Name, func() error { return e.exportService(ctx, r) })
	}
	for _, entry := range r.skip {
		r.Skip = append(r.Skip, hlc.Timestamp(entry))
	}
	go e.explain(starting, r.Data)
	r.ServerLog = e.stderr
	r.Serving = func(address string) {
		started()
		e.say("service %s serves on %s", r.Name, address)
		e.notify("READY=1")
	}
	outliveTerminal()
	if err = service.Run(ctx, r.Config); errors.As(err, new(service.StartError)) {
		return refused{err}
	}
	return err
}

// exportService replaces the file only when the new export is complete and on the disk.
func (e *env) exportService(ctx context.Context, r *replicateFlags) error {
	if r.exportTo == "-" {
		return service.Export(ctx, r.Config, e.stdout)
	}
	if info, err := os.Stat(r.exportTo); err == nil && !info.Mode().IsRegular() {
		return errs.New(errs.Invalid, "%s is not a file; to write to a pipe, use --export -", r.exportTo)
	}
	path := r.exportTo
	if target, err := filepath.EvalSymlinks(path); err == nil { // or the rename would replace the link
		path = target
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer dir.Close()
	file, err := os.CreateTemp(dir.Name(), "."+filepath.Base(path)+".")
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	if err := cmp.Or(service.Export(ctx, r.Config, file), file.Sync(), file.Close()); err != nil {
		return err
	}
	return cmp.Or(os.Rename(file.Name(), path), dir.Sync())
}

// sizeFlag is a number of bytes, written as in the configuration file.
type sizeFlag config.Size

func (s *sizeFlag) Set(text string) error { return (*config.Size)(s).UnmarshalText([]byte(text)) }
func (s *sizeFlag) Type() string          { return "size" }
func (s *sizeFlag) String() string        { return config.Size(*s).String() }
