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
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/config"
	"dfs/kubernetes/kubeapi"
	"dfs/kubernetes/mounter"
	"dfs/kubernetes/volumes"
)

// sweepInterval is how often the Controller looks for the remains of calls that nobody has repeated.
const sweepInterval = 10 * time.Minute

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

	locks    locks // by the ID of a volume
	mounting singleflight.Group
	mounted  chan struct{} // signals each successful mount; capacity 1
}

// NewController returns a Controller. It reads the annotations of claims through api, unless that is nil.
func NewController(cfg Config, api *kubeapi.Client) *Controller {
	return &Controller{cfg: cfg, api: api, mounted: make(chan struct{}, 1)}
}

func (c *Controller) register(s *grpc.Server) { csi.RegisterControllerServer(s, c) }

// ownMount returns the Controller's mount. Without leases it queues no changes, and delays no pod.
func (c *Controller) ownMount() mounter.Mount {
	return mounter.Mount{
		Name: "_controller", Path: filepath.Join(string(c.cfg.Mounter.State), "mnt"),
		Options: "leases=off,noatime,soft=" + patience.String() + ",timeout=" + patience.String(),
	}
}

// run sweeps after a call has mounted, and unmounts at the end. It never mounts itself, or a Controller that has been
// replaced would revoke its successor.
func (c *Controller) run(ctx context.Context) {
	for {
		select {
		case <-c.mounted:
			c.sweep(ctx)
			tasks.Sleep(ctx, sweepInterval)
		case <-ctx.Done():
			m := c.ownMount()
			if _, ok := c.cfg.mountAt(m.Path, m.Name); ok {
				// The client stays listed. Withdrawing its label could revoke a successor.
				_ = c.cfg.Mounter.Unmount(context.WithoutCancel(ctx), m.Name)
			}
			return
		}
	}
}

// sweep tidies up after the calls that were interrupted, and never repeated because their claim is gone.
func (c *Controller) sweep(ctx context.Context) {
	s, err := volumes.Open(c.ownMount().Path)
	if err != nil {
		return
	}
	ids, err := s.Unfinished()
	for _, id := range ids {
		c.locks.ifFree(id, func() { err = errors.Join(err, s.Tidy(ctx, id, c.revokeAll)) })
	}
	if err := errors.Join(err, s.Commit()); err != nil && ctx.Err() == nil {
		c.cfg.Logger.Warn("failed to tidy up unfinished volumes", "err", err)
	}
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

// CreateVolume implements csi.ControllerServer.
func (c *Controller) CreateVolume(ctx context.Context, req *csi.CreateVolumeRequest) (*csi.CreateVolumeResponse, error) {
	spec, err := c.specOf(ctx, req)
	if err != nil {
		return nil, err
	}
	id := volumes.IDFor(req.Name)
	return withStore(ctx, c, id, func(ctx context.Context, s *volumes.Store) (*csi.CreateVolumeResponse, error) {
		v, err := s.Get(ctx, id)
		if errors.Is(err, errs.NotFound) {
			v, err = c.create(ctx, s, id, spec, req.CapacityRange)
		}
		if err != nil {
			return nil, err
		}
		if spec.Size = v.Spec.Size; v.Spec != spec || !within(req.CapacityRange, v.Capacity) &&
			!within(req.CapacityRange, v.Spec.Size) { // it may have been expanded since
			return nil, hint.Add(errs.New(errs.Exists, "volume %s exists with another size, source or parameters", id),
				"choose another name")
		}
		return &csi.CreateVolumeResponse{Volume: &csi.Volume{
			VolumeId: id, CapacityBytes: v.Capacity, ContentSource: req.VolumeContentSource,
			VolumeContext: map[string]string{historyKey: spec.History},
		}}, nil
	})
}

// specOf checks a request, and returns its Spec without the size.
func (c *Controller) specOf(ctx context.Context, req *csi.CreateVolumeRequest) (volumes.Spec, error) {
	spec, err := parseParameters(req.Parameters)
	_, sizeErr := chooseSize(req.CapacityRange, defaultSize)
	if err := cmp.Or(require("name", req.Name), checkCapabilities(req.VolumeCapabilities...), err, sizeErr); err != nil {
		return spec, err
	}
	if len(req.MutableParameters) > 0 {
		return spec, invalid("remove volumeAttributesClassName from the claim", "dfs volumes have no mutable parameters")
	}
	src := &spec.Source
	if c.api != nil {
		at, err := claimTime(ctx, c.api, req.Parameters)
		if err != nil {
			return spec, err
		}
		src.At = cmp.Or(at, src.At)
	}
	from := req.VolumeContentSource
	switch {
	case src.At != "" && from.GetVolume() == nil:
		return spec, invalid("create the claim again with another claim as its dataSource, or without "+atAnnotation,
			"the time %q needs a volume to clone", src.At)
	case len(src.At) > maxTime:
		return spec, invalid("create the claim again", "the time has more than %d bytes", maxTime)
	case from.GetVolume() != nil:
		src.Volume = from.GetVolume().VolumeId
		return spec, require("source volume", src.Volume)
	case from.GetSnapshot() != nil:
		var ok bool
		if src.Volume, src.Snapshot, ok = parseSnapshotID(from.GetSnapshot().SnapshotId); !ok {
			return spec, errs.New(errs.NotFound, "there is no snapshot %q", from.GetSnapshot().SnapshotId)
		}
	case from != nil:
		return spec, errs.New(errs.Invalid, "the source is neither a volume nor a snapshot")
	}
	return spec, nil
}

// create makes a volume. Unless the range asks for a size, a copy gets that of its source.
func (c *Controller) create(
	ctx context.Context, s *volumes.Store, id string, spec volumes.Spec, r *csi.CapacityRange,
) (v volumes.Volume, err error) {
	preferred := int64(defaultSize)
	if src := spec.Source; src.Snapshot != "" {
		var snapshot volumes.Snapshot
		snapshot, err = s.Snapshot(ctx, src.Volume, src.Snapshot)
		preferred = snapshot.Size
	} else if src.Volume != "" {
		v, err = s.Get(ctx, src.Volume)
		preferred = v.Capacity
	}
	if err == nil {
		spec.Size, err = chooseSize(r, preferred)
	}
	if tidyErr := s.Tidy(ctx, id, c.revokeAll); err != nil || tidyErr != nil { // the source may have gone since a crash
		return v, cmp.Or(tidyErr, err)
	}
	return volumes.Volume{ID: id, Spec: spec, Capacity: spec.Size}, s.Create(ctx, id, spec)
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
		return new(csi.ControllerPublishVolumeResponse), s.Attach(req.VolumeId, machine, isExclusive(req.VolumeCapability))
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
		if err := c.cfg.withdraw(ctx, clientlink.Order{Path: volumes.DataPath(req.VolumeId), Label: machine}); err != nil {
			return nil, err
		}
		return reply, s.Detach(req.VolumeId, machine)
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
// As the specification asks, a size that the volume has already outgrown succeeds, since that may be a repeated
// call. But no expansion can have asked for the size at creation or less, so that is refused as a shrink.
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
				config.Size(v.Capacity), config.Size(size)), "ask for at least its size, or copy its files to a smaller claim")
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
		all, reply.NextToken, err = page(all, func(v volumes.Volume) string { return v.ID }, req.StartingToken, req.MaxEntries)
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
