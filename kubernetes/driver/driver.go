package driver

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/kubernetes-csi/csi-lib-utils/protosanitizer"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/kubernetes/mounter"
)

// Name is the name of the driver, and the provisioner of its storage classes.
const Name = "csi.dfs"

// Config has what the Controller and the Node have in common. All fields are required.
type Config struct {
	// TokenFile has the token of an issuer. It is read at each use, so that it can appear or change later.
	TokenFile string
	Mounter   *mounter.Remote
	Logger    *slog.Logger
}

// A Plugin is a Controller or a Node.
type Plugin interface {
	register(*grpc.Server)
	// run does the background work until ctx ends.
	run(ctx context.Context)
}

// Serve serves a plugin until ctx ends. endpoint is the path of a Unix socket, optionally after "unix://". Calls that
// are in progress at the end are abandoned, as in a crash.
func Serve(ctx context.Context, endpoint, version string, p Plugin, log *slog.Logger) error {
	socket := strings.TrimPrefix(endpoint, "unix://")
	if info, err := os.Lstat(socket); err == nil && info.Mode().Type() == fs.ModeSocket {
		_ = os.Remove(socket) // Listen reports a failure
	}
	listener, err := net.Listen("unix", socket)
	if err != nil {
		return hint.Add(errs.Wrap(errs.Invalid, err, "serve CSI"),
			"give --endpoint as unix:///PATH, in a directory that exists")
	}
	listener.(*net.UnixListener).SetUnlinkOnClose(false) // a successor may have the path by then
	server := grpc.NewServer(grpc.UnaryInterceptor(intercept(log)))
	csi.RegisterIdentityServer(server, identity{version: version})
	p.register(server)
	ctx, stop := context.WithCancel(ctx)
	context.AfterFunc(ctx, server.Stop)
	served := make(chan error, 1)
	go func() {
		defer stop()
		served <- server.Serve(listener)
	}()
	log.Info("serving", "endpoint", socket, "version", version)
	p.run(ctx)
	if err := <-served; !errors.Is(err, grpc.ErrServerStopped) {
		return err
	}
	return nil
}

// intercept gives each error its code, and logs the calls that fail or change something.
func intercept(log *slog.Logger) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
		reply, err := handle(ctx, req)
		method := path.Base(info.FullMethod)
		if err != nil {
			err = toStatus(err)
			log.Warn(method+" failed", "err", err, "request", protosanitizer.StripSecrets(req))
		} else if method != "Probe" && !strings.Contains(method, "Get") && !strings.HasPrefix(method, "List") {
			log.Info(method, "request", protosanitizer.StripSecrets(req))
		}
		return reply, err
	}
}

// identity implements the Identity service.
type identity struct {
	csi.UnimplementedIdentityServer
	version string
}

func (i identity) GetPluginInfo(context.Context, *csi.GetPluginInfoRequest) (*csi.GetPluginInfoResponse, error) {
	return &csi.GetPluginInfoResponse{Name: Name, VendorVersion: i.version}, nil
}

func (identity) GetPluginCapabilities(
	context.Context, *csi.GetPluginCapabilitiesRequest,
) (*csi.GetPluginCapabilitiesResponse, error) {
	return &csi.GetPluginCapabilitiesResponse{Capabilities: []*csi.PluginCapability{
		{Type: &csi.PluginCapability_Service_{
			Service: &csi.PluginCapability_Service{Type: csi.PluginCapability_Service_CONTROLLER_SERVICE},
		}},
		{Type: &csi.PluginCapability_VolumeExpansion_{
			VolumeExpansion: &csi.PluginCapability_VolumeExpansion{Type: csi.PluginCapability_VolumeExpansion_ONLINE},
		}},
	}}, nil
}

// Probe does not ask the cluster. A failure restarts the plugin, which would not end an outage.
func (identity) Probe(context.Context, *csi.ProbeRequest) (*csi.ProbeResponse, error) {
	return &csi.ProbeResponse{Ready: wrapperspb.Bool(true)}, nil
}
