package driver

import (
	"context"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"dfs/internal/leaf/errs"
	"dfs/kubernetes/volumes"
)

// snapshotID returns the ID of a snapshot, which is VOLUME/NAME.
func snapshotID(s volumes.Snapshot) string { return s.Volume + "/" + s.Name }

func parseSnapshotID(id string) (volume, name string, ok bool) {
	volume, name, _ = strings.Cut(id, "/")
	return volume, name, volumes.IsID(volume) && volumes.IsID(name)
}

func describeSnapshot(s volumes.Snapshot) *csi.Snapshot {
	return &csi.Snapshot{
		SnapshotId: snapshotID(s), SourceVolumeId: s.Volume, SizeBytes: s.Size, CreationTime: timestamppb.New(s.Time),
		ReadyToUse: true,
	}
}

// CreateSnapshot implements csi.ControllerServer.
func (c *Controller) CreateSnapshot(
	ctx context.Context, req *csi.CreateSnapshotRequest,
) (*csi.CreateSnapshotResponse, error) {
	if err := require("name", req.Name, "source volume", req.SourceVolumeId); err != nil {
		return nil, err
	}
	for key := range req.Parameters {
		if !strings.HasPrefix(key, kubernetesPrefix) {
			return nil, invalid("remove the parameters of the VolumeSnapshotClass", "unknown parameter %q", key)
		}
	}
	name := volumes.SnapshotNameFor(req.Name)
	// The outer lock keeps two volumes from getting a snapshot of the same name. It is no volume's ID.
	return do(ctx, &c.locks, "snapshot "+name, func(ctx context.Context) (*csi.CreateSnapshotResponse, error) {
		return withStore(ctx, c, req.SourceVolumeId, func(
			ctx context.Context, s *volumes.Store,
		) (*csi.CreateSnapshotResponse, error) {
			snapshot, err := s.TakeSnapshot(ctx, req.SourceVolumeId, name)
			return &csi.CreateSnapshotResponse{Snapshot: describeSnapshot(snapshot)}, err
		})
	})
}

// DeleteSnapshot implements csi.ControllerServer.
func (c *Controller) DeleteSnapshot(
	ctx context.Context, req *csi.DeleteSnapshotRequest,
) (*csi.DeleteSnapshotResponse, error) {
	reply := new(csi.DeleteSnapshotResponse)
	volume, name, ok := parseSnapshotID(req.SnapshotId)
	if !ok {
		return reply, require("snapshot ID", req.SnapshotId)
	}
	return withStore(ctx, c, volume, func(ctx context.Context, s *volumes.Store) (*csi.DeleteSnapshotResponse, error) {
		return reply, s.DeleteSnapshot(ctx, volume, name, c.revokeAll)
	})
}

// ListSnapshots implements csi.ControllerServer.
func (c *Controller) ListSnapshots(ctx context.Context, req *csi.ListSnapshotsRequest) (*csi.ListSnapshotsResponse, error) {
	return withStore(ctx, c, "the list", func(ctx context.Context, s *volumes.Store) (*csi.ListSnapshotsResponse, error) {
		all, err := s.Snapshots(ctx)
		if err != nil {
			return nil, err
		}
		all = slices.DeleteFunc(all, func(s volumes.Snapshot) bool {
			return req.SnapshotId != "" && req.SnapshotId != snapshotID(s) ||
				req.SourceVolumeId != "" && req.SourceVolumeId != s.Volume
		})
		reply := new(csi.ListSnapshotsResponse)
		all, reply.NextToken, err = page(all, snapshotID, req.StartingToken, req.MaxEntries)
		for _, s := range all {
			reply.Entries = append(reply.Entries, &csi.ListSnapshotsResponse_Entry{Snapshot: describeSnapshot(s)})
		}
		return reply, err
	})
}

// pagePrefix begins the token of a page. The rest is the ID with which the page starts, so changes to the list between
// two pages neither repeat nor hide another item.
const pagePrefix = "from:"

// page returns up to limit items, or all for 0, in the order of their IDs. token is "" or the next of an earlier call.
func page[T any](all []T, id func(T) string, token string, limit int32) (items []T, next string, _ error) {
	from, ok := strings.CutPrefix(token, pagePrefix)
	switch {
	case limit < 0:
		return nil, "", errs.New(errs.Invalid, "max_entries is negative")
	case !ok && token != "":
		return nil, "", status.Errorf(codes.Aborted, "%q is not the token of a page; list from the start", token)
	}
	items = slices.DeleteFunc(all, func(item T) bool { return id(item) < from })
	slices.SortFunc(items, func(a, b T) int { return strings.Compare(id(a), id(b)) })
	if limit > 0 && len(items) > int(limit) {
		return items[:limit], pagePrefix + id(items[limit]), nil
	}
	return items, "", nil
}
