package driver

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"sync"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"dfs/internal/api/clientlink"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
	"dfs/kubernetes/mounter"
	"dfs/kubernetes/volumes"
)

// validMachine matches the names of Kubernetes nodes that fit into a node ID of 256 bytes.
var validMachine = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,239}$`)

// A Node implements the Node service. All that must survive it is in the mounter and in the kernel's mount table.
type Node struct {
	csi.UnimplementedNodeServer
	cfg      Config
	machine  string
	locks    locks    // by the ID of a volume
	backoffs sync.Map // by the ID of a volume that repair has failed to mount
}

// NewNode returns the Node of a machine, whose name must be unique and stay the same. It fails with errs.Invalid if
// that is not a host name.
func NewNode(cfg Config, machine string) (*Node, error) {
	if !validMachine.MatchString(machine) {
		return nil, invalid("give --machine the name of the Kubernetes node", "%q is not the name of a machine", machine)
	}
	return &Node{cfg: cfg, machine: machine}, nil
}

func (n *Node) register(s *grpc.Server) { csi.RegisterNodeServer(s, n) }

// NodeGetInfo implements csi.NodeServer.
func (n *Node) NodeGetInfo(context.Context, *csi.NodeGetInfoRequest) (*csi.NodeGetInfoResponse, error) {
	return &csi.NodeGetInfoResponse{NodeId: nodePrefix + n.machine}, nil
}

// NodeGetCapabilities implements csi.NodeServer.
func (n *Node) NodeGetCapabilities(
	context.Context, *csi.NodeGetCapabilitiesRequest,
) (*csi.NodeGetCapabilitiesResponse, error) {
	reply := new(csi.NodeGetCapabilitiesResponse)
	for _, t := range []csi.NodeServiceCapability_RPC_Type{
		csi.NodeServiceCapability_RPC_STAGE_UNSTAGE_VOLUME, csi.NodeServiceCapability_RPC_GET_VOLUME_STATS,
	} {
		reply.Capabilities = append(reply.Capabilities, &csi.NodeServiceCapability{
			Type: &csi.NodeServiceCapability_Rpc{Rpc: &csi.NodeServiceCapability_RPC{Type: t}},
		})
	}
	return reply, nil
}

// order describes the client of a volume on this machine.
func (n *Node) order(id string) clientlink.Order {
	return clientlink.Order{Path: volumes.DataPath(id), Label: n.machine}
}

// cleanPath checks a path in a request, and makes it comparable.
func cleanPath(name string, path *string) error {
	if err := require(name, *path); err != nil {
		return err
	}
	*path = filepath.Clean(*path)
	if !filepath.IsAbs(*path) {
		return errs.New(errs.Invalid, "the %s %q is not absolute", name, *path)
	}
	return nil
}

// NodeStageVolume implements csi.NodeServer.
func (n *Node) NodeStageVolume(ctx context.Context, req *csi.NodeStageVolumeRequest) (*csi.NodeStageVolumeResponse, error) {
	id := req.VolumeId
	readOnly := isReadOnly(req.VolumeCapability, req.VolumeContext)
	options, err := mountOptions(req.VolumeCapability, req.VolumeContext[historyKey], readOnly)
	err = cmp.Or(require("volume ID", id), cleanPath("staging path", &req.StagingTargetPath),
		checkCapabilities(req.VolumeCapability), err)
	if err != nil {
		return nil, err
	}
	if !volumes.IsID(id) {
		return nil, volumes.NotFound(id)
	}
	return do(ctx, &n.locks, id, func(ctx context.Context) (*csi.NodeStageVolumeResponse, error) {
		m := mounter.Mount{Name: id, Path: req.StagingTargetPath, Options: options}
		return new(csi.NodeStageVolumeResponse), n.stage(ctx, m, req.PublishContext[permitKey])
	})
}

// stage makes sure that a client of this machine serves m. The machine gets a new one only if the directory permit
// exists, unless that is "". Otherwise stage fails with errs.Busy, or with errs.NotFound if the volume is gone.
func (n *Node) stage(ctx context.Context, m mounter.Mount, permit string) error {
	order := n.order(m.Name)
	order.ReadOnly, order.Requires = hasReadOnly(m.Options), permit
	n.backoffs.Delete(m.Name)
	err := n.cfg.mount(ctx, m, order)
	switch errs.KindOf(err) {
	case errs.NotFound:
		return volumes.NotFound(m.Name)
	case errs.NotPermitted:
		return hint.Add(errs.New(errs.Busy, "volume %s was taken from this machine", m.Name), "delete the pod")
	}
	return err
}

// NodeUnstageVolume implements csi.NodeServer. While the cluster is down it fails, and keeps the pods' last changes.
func (n *Node) NodeUnstageVolume(
	ctx context.Context, req *csi.NodeUnstageVolumeRequest,
) (*csi.NodeUnstageVolumeResponse, error) {
	id, reply := req.VolumeId, new(csi.NodeUnstageVolumeResponse)
	if err := cmp.Or(require("volume ID", id), cleanPath("staging path", &req.StagingTargetPath)); err != nil ||
		!volumes.IsID(id) {
		return reply, err
	}
	return do(ctx, &n.locks, id, func(ctx context.Context) (*csi.NodeUnstageVolumeResponse, error) {
		if m, err := n.cfg.Mounter.Load(id); err == nil && m.Path != req.StagingTargetPath {
			return reply, nil // it is not staged there
		}
		n.backoffs.Delete(id)
		return reply, n.cfg.unmount(ctx, mounter.Mount{Name: id, Path: req.StagingTargetPath}, n.order(id))
	})
}

// NodePublishVolume implements csi.NodeServer.
func (n *Node) NodePublishVolume(
	ctx context.Context, req *csi.NodePublishVolumeRequest,
) (*csi.NodePublishVolumeResponse, error) {
	id, reply := req.VolumeId, new(csi.NodePublishVolumeResponse)
	readOnly := req.Readonly || isReadOnly(req.VolumeCapability, req.VolumeContext)
	options, err := mountOptions(req.VolumeCapability, "", readOnly)
	err = cmp.Or(require("volume ID", id), cleanPath("target path", &req.TargetPath),
		checkCapabilities(req.VolumeCapability), err)
	if err != nil {
		return nil, err
	}
	readOnly = hasReadOnly(options) // the mountOptions may say so too
	if !volumes.IsID(id) {
		return nil, volumes.NotFound(id)
	}
	return do(ctx, &n.locks, id, func(ctx context.Context) (*csi.NodePublishVolumeResponse, error) {
		staged, err := n.staged(ctx, req)
		if err != nil {
			return nil, err
		}
		switch old, ours := n.cfg.mountAt(req.TargetPath, id); {
		case staged.ReadOnly && !readOnly: // two PersistentVolumes with one handle share the staged mount
			return nil, hint.Add(errs.New(errs.Busy, "volume %s is mounted read-only on this machine", id),
				"delete this pod and the volume's readers there, and start the writer first, or on another machine")
		case old.Path != "" && (!ours || old.ReadOnly != readOnly):
			return nil, errs.New(errs.Exists, "%s has another mount, or this volume with other access", req.TargetPath)
		case old.Device == staged.Device:
			return reply, nil
		case !ours:
			if err := os.MkdirAll(req.TargetPath, 0o750); err != nil {
				return nil, err
			}
		}
		return reply, bind(staged, req.TargetPath, readOnly)
	})
}

// staged returns the mount of a volume at its staging path. It fails with errs.Busy unless a client serves it, so that
// no pod gets the bare directory.
//
// A volume that was taken from this machine gets a new client here. If it comes back before the kubelet has unstaged
// it, the kubelet publishes it without staging it again.
func (n *Node) staged(ctx context.Context, req *csi.NodePublishVolumeRequest) (mountpoint.Mount, error) {
	id := req.VolumeId
	m, err := n.cfg.Mounter.Load(id)
	if err != nil || m.Path != filepath.Clean(req.StagingTargetPath) {
		return mountpoint.Mount{}, hint.Add(errs.New(errs.Busy, "volume %s is not staged at %q", id, req.StagingTargetPath),
			"stop all its pods on this machine, so that the kubelet stages it again")
	}
	if err := n.stage(ctx, m, req.PublishContext[permitKey]); err != nil {
		return mountpoint.Mount{}, err
	}
	staged, ok := n.cfg.mountAt(m.Path, id)
	if !ok {
		return staged, errs.New(errs.Unavailable, "the mount of %s has just ended", id)
	}
	return staged, nil
}

// bind mounts a staged volume at target too, in the place of a dead mount of it if there is one.
//
// The new mount has its flags from the start, because those of a later remount would not propagate to the host. It is
// no peer of the staged one, so that what one pod mounts in the volume does not appear in others.
func bind(staged mountpoint.Mount, target string, readOnly bool) error {
	root, err := staged.OpenRoot()
	if err != nil {
		return errs.Wrap(errs.Unavailable, err, "bind the volume")
	}
	defer unix.Close(root)
	tree, err := unix.OpenTree(root, "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH)
	if err == nil {
		defer unix.Close(tree)
		attr := unix.MountAttr{Propagation: unix.MS_PRIVATE}
		if readOnly {
			attr.Attr_set = unix.MOUNT_ATTR_RDONLY
		}
		err = unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &attr)
	}
	if err == nil {
		err = mountpoint.Attach(tree, target, staged.Source)
	}
	if err != nil {
		return hint.Add(errs.Wrap(errs.IO, err, "bind the volume at %s", target),
			"the plugin needs a privileged container and Linux 6.1 or later")
	}
	return nil
}

// NodeUnpublishVolume implements csi.NodeServer. It needs neither the cluster nor the mounter.
func (n *Node) NodeUnpublishVolume(
	ctx context.Context, req *csi.NodeUnpublishVolumeRequest,
) (*csi.NodeUnpublishVolumeResponse, error) {
	id, reply := req.VolumeId, new(csi.NodeUnpublishVolumeResponse)
	if err := cmp.Or(require("volume ID", id), cleanPath("target path", &req.TargetPath)); err != nil {
		return nil, err
	}
	return do(ctx, &n.locks, id, func(context.Context) (*csi.NodeUnpublishVolumeResponse, error) {
		if m, ours := n.cfg.mountAt(req.TargetPath, id); m.Path != "" && !ours {
			return reply, nil // it is not published there
		}
		if err := mountpoint.Detach(req.TargetPath); err != nil {
			return nil, err
		}
		if err := os.Remove(req.TargetPath); !errors.Is(err, fs.ErrNotExist) {
			return reply, err
		}
		return reply, nil
	})
}

// NodeGetVolumeStats implements csi.NodeServer. The figures are those of the volume's quota, as df shows them.
func (n *Node) NodeGetVolumeStats(
	ctx context.Context, req *csi.NodeGetVolumeStatsRequest,
) (*csi.NodeGetVolumeStatsResponse, error) {
	id, path := req.VolumeId, req.VolumePath
	if err := require("volume ID", id, "volume path", path); err != nil {
		return nil, err
	}
	if _, ok := n.cfg.mountAt(path, id); !ok {
		return nil, errs.New(errs.NotFound, "volume %q is not mounted at %s", id, path)
	}
	// statfs(2) waits while the cluster is down. It must delay no unmount, and block only one thread.
	return do(ctx, &n.locks, "the statistics of "+id, func(context.Context) (*csi.NodeGetVolumeStatsResponse, error) {
		var st unix.Statfs_t
		if err := unix.Statfs(path, &st); err != nil {
			return nil, &fs.PathError{Op: "statfs", Path: path, Err: err}
		}
		usage := func(unit csi.VolumeUsage_Unit, each int64, total, free, available uint64) *csi.VolumeUsage {
			return &csi.VolumeUsage{
				Unit: unit, Total: each * int64(total), Used: each * int64(total-free), Available: each * int64(available),
			}
		}
		return &csi.NodeGetVolumeStatsResponse{Usage: []*csi.VolumeUsage{
			usage(csi.VolumeUsage_BYTES, st.Frsize, st.Blocks, st.Bfree, st.Bavail),
			usage(csi.VolumeUsage_INODES, 1, st.Files, st.Ffree, st.Ffree),
		}}, nil
	})
}
