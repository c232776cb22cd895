package driver

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"strings"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sync/singleflight"
	"google.golang.org/grpc"

	"dfs/internal/api/clientlink"
	"dfs/internal/host/config"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tasks"
	"dfs/kubernetes/kubeapi"
	"dfs/kubernetes/mounter"
	"dfs/kubernetes/volumes"
)

const (
	// sweepInterval is how often the Controller looks for the remains of calls that nobody has repeated.
	sweepInterval = 10 * time.Minute
	// sweepBackoff is the pause after a sweep has failed. It doubles with each failure, up to sweepInterval.
	sweepBackoff = time.Second
)

// controllerOrder describes the Controller's client. No machine can have its label.
var controllerOrder = clientlink.Order{Label: Name + "/controller", Manager: true}

// A Controller implements the Controller service.
//
// It mounts at its first call, and that revokes the client of any other Controller of the same directory. So only one
// changes volumes at a time, even if Kubernetes has replaced a pod that it could not stop.
type Controller struct {
	csi.UnimplementedControllerServer
	cfg Config
	api *kubeapi.Client

	locks    locks         // by the ID of a volume
	cloning  chan struct{} // has an element for each clone in progress
	mounting singleflight.Group
	mounted  chan struct{} // signals the first successful mount; capacity 1
}

// NewController returns a Controller. It reads the annotations of claims through api, unless that is nil.
func NewController(cfg Config, api *kubeapi.Client) *Controller {
	return &Controller{cfg: cfg, api: api, cloning: make(chan struct{}, maxClones), mounted: make(chan struct{}, 1)}
}

func (c *Controller) register(s *grpc.Server) { csi.RegisterControllerServer(s, c) }

// ownMount returns the Controller's mount. Without leases it queues no changes, and delays no pod.
func (c *Controller) ownMount() mounter.Mount {
	return mounter.Mount{
		Name: "_controller", Path: filepath.Join(string(c.cfg.Mounter.State), "mnt"),
		Options: "leases=off,noatime,soft=" + patience.String() + ",timeout=" + patience.String(),
	}
}

// run sweeps once a call has mounted, and unmounts at the end. It never mounts itself, or a Controller that has been
// replaced would revoke its successor.
func (c *Controller) run(ctx context.Context) {
	select {
	case <-c.mounted:
		c.keepSweeping(ctx)
	case <-ctx.Done():
	}
	m := c.ownMount()
	if _, ok := c.cfg.mountAt(m.Path, m.Name); ok {
		// The client stays listed. Withdrawing its label could revoke a successor.
		_ = c.cfg.Mounter.Unmount(context.WithoutCancel(ctx), m.Name)
	}
}

// keepSweeping sweeps until ctx ends. A sweep that fails is repeated soon: the first one after a crash has the most
// to do, and is also the most likely to fail, because the mount may still have to report the calls that it has lost.
func (c *Controller) keepSweeping(ctx context.Context) {
	backoff := sweepBackoff
	for ctx.Err() == nil {
		pause := sweepInterval
		if err := c.sweep(ctx); err == nil {
			backoff = sweepBackoff
		} else if ctx.Err() == nil {
			c.cfg.Logger.Warn("failed to tidy up unfinished volumes", "err", err, "retry in", backoff)
			pause = backoff
			backoff = min(2*backoff, sweepInterval)
		}
		tasks.Sleep(ctx, pause)
	}
}

// sweep tidies up after the calls that were interrupted, and never repeated because their claim is gone.
func (c *Controller) sweep(ctx context.Context) error {
	s, err := volumes.Open(c.ownMount().Path)
	if err != nil {
		return err
	}
	ids, err := s.Unfinished()
	for _, id := range ids {
		c.locks.ifFree(id, func() { err = errors.Join(err, s.Tidy(ctx, id, c.revokeAll)) })
	}
	return errors.Join(err, s.Commit())
}

// revokeAll is the volumes.Revoker.
func (c *Controller) revokeAll(ctx context.Context, dir string) error {
	return c.cfg.withdraw(ctx, clientlink.Order{Path: dir})
}

// withStore runs fn like do, with the lock of a key. It returns once what fn has changed is durable.
func withStore[T any](
	ctx context.Context, c *Controller, key string, fn func(context.Context, *volumes.Store) (T, error),
) (T, error) {
	return do(ctx, &c.locks, key, func(ctx context.Context) (none T, _ error) {
		_, err, _ := c.mounting.Do("", func() (any, error) { return nil, c.cfg.mount(ctx, c.ownMount(), controllerOrder) })
		if err != nil {
			return none, err
		}
		defer tasks.Poke(c.mounted)
		s, err := volumes.Open(c.ownMount().Path)
		if err != nil {
			return none, err
		}
		result, err := fn(ctx, s)
		if failed := s.Commit(); failed != nil {
			return none, errs.Wrap(errs.Unavailable, failed, "dfs does not answer")
		}
		return result, err
	})
}

// ControllerGetCapabilities implements csi.ControllerServer.
func (c *Controller) ControllerGetCapabilities(
	context.Context, *csi.ControllerGetCapabilitiesRequest,
) (*csi.ControllerGetCapabilitiesResponse, error) {
	reply := new(csi.ControllerGetCapabilitiesResponse)
	for _, t := range []csi.ControllerServiceCapability_RPC_Type{
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_VOLUME,
		csi.ControllerServiceCapability_RPC_PUBLISH_UNPUBLISH_VOLUME,
		csi.ControllerServiceCapability_RPC_LIST_VOLUMES,
		csi.ControllerServiceCapability_RPC_EXPAND_VOLUME,
		csi.ControllerServiceCapability_RPC_CLONE_VOLUME,
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_SNAPSHOT,
		csi.ControllerServiceCapability_RPC_LIST_SNAPSHOTS,
	} {
		reply.Capabilities = append(reply.Capabilities, &csi.ControllerServiceCapability{
			Type: &csi.ControllerServiceCapability_Rpc{Rpc: &csi.ControllerServiceCapability_RPC{Type: t}},
		})
	}
	return reply, nil
}

// DeleteVolume implements csi.ControllerServer. The snapshots of the volume stay usable.
func (c *Controller) DeleteVolume(ctx context.Context, req *csi.DeleteVolumeRequest) (*csi.DeleteVolumeResponse, error) {
	reply := new(csi.DeleteVolumeResponse)
	if !volumes.IsID(req.VolumeId) {
		return reply, require("volume ID", req.VolumeId)
	}
	return withStore(ctx, c, req.VolumeId, func(ctx context.Context, s *volumes.Store) (*csi.DeleteVolumeResponse, error) {
		return reply, s.Delete(ctx, req.VolumeId, c.revokeAll)
	})
}

// ControllerPublishVolume implements csi.ControllerServer.
func (c *Controller) ControllerPublishVolume(
	ctx context.Context, req *csi.ControllerPublishVolumeRequest,
) (*csi.ControllerPublishVolumeResponse, error) {
	err := cmp.Or(require("volume ID", req.VolumeId, "node ID", req.NodeId), checkCapabilities(req.VolumeCapability))
	if err != nil {
		return nil, err
	}
	machine, ok := parseNodeID(req.NodeId)
	if !ok {
		return nil, errs.New(errs.NotFound, "no node plugin has the ID %q", req.NodeId)
	}
	return withStore(ctx, c, req.VolumeId, func(
		_ context.Context, s *volumes.Store,
	) (*csi.ControllerPublishVolumeResponse, error) {
		reply := &csi.ControllerPublishVolumeResponse{
			PublishContext: map[string]string{permitKey: volumes.PermitPath(req.VolumeId, machine)},
		}
		return reply, s.Attach(req.VolumeId, machine, isExclusive(req.VolumeCapability))
	})
}

// ControllerUnpublishVolume implements csi.ControllerServer. Kubernetes also calls it for a machine that it has given
// up, whose pods may still run. Once it returns, they can no longer write.
func (c *Controller) ControllerUnpublishVolume(
	ctx context.Context, req *csi.ControllerUnpublishVolumeRequest,
) (*csi.ControllerUnpublishVolumeResponse, error) {
	reply := new(csi.ControllerUnpublishVolumeResponse)
	machine, ok := parseNodeID(req.NodeId)
	if !volumes.IsID(req.VolumeId) || !ok && req.NodeId != "" { // no node ID means all machines
		return reply, require("volume ID", req.VolumeId)
	}
	return withStore(ctx, c, req.VolumeId, func(
		ctx context.Context, s *volumes.Store,
	) (*csi.ControllerUnpublishVolumeResponse, error) {
		return reply, s.Detach(req.VolumeId, machine, func() error {
			return c.cfg.withdraw(ctx, clientlink.Order{Path: volumes.DataPath(req.VolumeId), Label: machine})
		})
	})
}

// ValidateVolumeCapabilities implements csi.ControllerServer.
func (c *Controller) ValidateVolumeCapabilities(
	ctx context.Context, req *csi.ValidateVolumeCapabilitiesRequest,
) (*csi.ValidateVolumeCapabilitiesResponse, error) {
	if len(req.VolumeCapabilities) == 0 || req.VolumeId == "" {
		return nil, cmp.Or(require("volume ID", req.VolumeId), checkCapabilities())
	}
	return withStore(ctx, c, req.VolumeId, func(
		ctx context.Context, s *volumes.Store,
	) (*csi.ValidateVolumeCapabilitiesResponse, error) {
		if _, err := s.Get(ctx, req.VolumeId); err != nil {
			return nil, err
		}
		if err := checkCapabilities(req.VolumeCapabilities...); err != nil {
			return &csi.ValidateVolumeCapabilitiesResponse{Message: hint.Text(err)}, nil
		}
		return &csi.ValidateVolumeCapabilitiesResponse{
			Confirmed: &csi.ValidateVolumeCapabilitiesResponse_Confirmed{VolumeCapabilities: req.VolumeCapabilities},
		}, nil
	})
}

// ControllerExpandVolume implements csi.ControllerServer. Mounts see the new size by themselves.
//
// Take a volume that was created with 1 GiB and has grown to 4 GiB. A request for 2 GiB may repeat an earlier call, so
// it succeeds and reports 4 GiB, as the specification asks. One for 1 GiB or less can only be a shrink, and is refused.
func (c *Controller) ControllerExpandVolume(
	ctx context.Context, req *csi.ControllerExpandVolumeRequest,
) (*csi.ControllerExpandVolumeResponse, error) {
	if err := require("volume ID", req.VolumeId); err != nil {
		return nil, err
	}
	if req.CapacityRange.GetRequiredBytes() == 0 && req.CapacityRange.GetLimitBytes() == 0 {
		return nil, require("capacity range", "")
	}
	if req.VolumeCapability.GetBlock() != nil {
		return nil, checkCapabilities(req.VolumeCapability)
	}
	return withStore(ctx, c, req.VolumeId, func(
		ctx context.Context, s *volumes.Store,
	) (*csi.ControllerExpandVolumeResponse, error) {
		v, err := s.Get(ctx, req.VolumeId)
		if err != nil {
			return nil, err
		}
		size, err := chooseSize(req.CapacityRange, v.Capacity)
		switch {
		case err != nil:
		case size > v.Capacity:
			err = s.Resize(ctx, v.ID, size)
		case size < v.Capacity && (size <= v.Spec.Size || !within(req.CapacityRange, v.Capacity)):
			err = hint.Add(errs.New(errs.Range, "volume %s has %v, and cannot shrink to %v", v.ID,
				config.Size(v.Capacity), config.Size(size)),
				"ask for at least its size, or copy its files to a smaller claim")
		}
		return &csi.ControllerExpandVolumeResponse{CapacityBytes: max(size, v.Capacity)}, err
	})
}

// ListVolumes implements csi.ControllerServer.
func (c *Controller) ListVolumes(ctx context.Context, req *csi.ListVolumesRequest) (*csi.ListVolumesResponse, error) {
	return withStore(ctx, c, "the list", func(ctx context.Context, s *volumes.Store) (*csi.ListVolumesResponse, error) {
		all, err := s.List(ctx)
		if err != nil {
			return nil, err
		}
		reply := new(csi.ListVolumesResponse)
		id := func(v volumes.Volume) string { return v.ID }
		all, reply.NextToken, err = page(all, id, req.StartingToken, req.MaxEntries)
		for _, v := range all {
			reply.Entries = append(reply.Entries, &csi.ListVolumesResponse_Entry{
				Volume: &csi.Volume{VolumeId: v.ID, CapacityBytes: v.Capacity},
			})
		}
		return reply, err
	})
}

// nodePrefix begins the ID of a Node, so that the Controller can tell one from a mistake without a list of them.
const nodePrefix = "machine/"

// parseNodeID returns the name of the machine in the ID of a Node.
func parseNodeID(id string) (machine string, ok bool) {
	machine, ok = strings.CutPrefix(id, nodePrefix)
	if !ok || !validMachine.MatchString(machine) {
		return "", false
	}
	return machine, true
}
