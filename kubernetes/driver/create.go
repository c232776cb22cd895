package driver

import (
	"cmp"
	"context"
	"errors"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/kubernetes/volumes"
)

// maxClones bounds the clones in progress, each of which has the names of its source in memory.
const maxClones = 4

// CreateVolume implements csi.ControllerServer.
func (c *Controller) CreateVolume(ctx context.Context, req *csi.CreateVolumeRequest) (*csi.CreateVolumeResponse, error) {
	spec, err := specOf(req)
	if err != nil {
		return nil, err
	}
	id := volumes.IDFor(req.Name)
	return withStore(ctx, c, id, func(ctx context.Context, s *volumes.Store) (*csi.CreateVolumeResponse, error) {
		v, err := s.Get(ctx, id)
		if errors.Is(err, errs.NotFound) {
			v, err = c.create(ctx, s, id, spec, req)
		}
		if err != nil {
			return nil, err
		}
		// The claim is not asked again. If it was deleted, Kubernetes needs this reply to delete the volume.
		spec.Size = v.Spec.Size
		if c.api != nil {
			spec.Source.At, spec.Source.SkipPurged = v.Spec.Source.At, v.Spec.Source.SkipPurged
		}
		fits := within(req.CapacityRange, v.Capacity) || within(req.CapacityRange, v.Spec.Size) // it may have grown since
		if v.Spec != spec || !fits {
			return nil, hint.Add(errs.New(errs.Exists, "volume %s exists with another size, source or parameters", id),
				"choose another name")
		}
		return &csi.CreateVolumeResponse{Volume: &csi.Volume{
			VolumeId: id, CapacityBytes: v.Capacity, ContentSource: req.VolumeContentSource,
			VolumeContext: volumeContext(spec, req.VolumeCapabilities),
		}}, nil
	})
}

// specOf checks a request, and returns its Spec without the size and the annotations of its claim.
func specOf(req *csi.CreateVolumeRequest) (volumes.Spec, error) {
	spec, err := parseParameters(req.Parameters)
	_, sizeErr := chooseSize(req.CapacityRange, defaultSize)
	if err := cmp.Or(require("name", req.Name), checkCapabilities(req.VolumeCapabilities...), err, sizeErr); err != nil {
		return spec, err
	}
	switch src, from := &spec.Source, req.VolumeContentSource; {
	case len(req.MutableParameters) > 0:
		return spec, invalid("remove volumeAttributesClassName from the claim", "dfs volumes have no mutable parameters")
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

// create makes a volume. Unless the request has a size, a copy gets that of its source.
func (c *Controller) create(
	ctx context.Context, s *volumes.Store, id string, spec volumes.Spec, req *csi.CreateVolumeRequest,
) (v volumes.Volume, err error) {
	if err := s.Tidy(ctx, id, c.revokeAll); err != nil { // first, because no call follows one that is refused
		return v, err
	}
	src, preferred := &spec.Source, int64(defaultSize)
	if c.api != nil {
		if err := applyAnnotations(ctx, c.api, req, src); err != nil {
			return v, err
		}
	}
	switch {
	case src.At != "" && (src.Volume == "" || src.Snapshot != ""):
		return v, invalid("create the claim again with another claim as its dataSource, or without "+atAnnotation,
			"the time %q needs a volume to clone", src.At)
	case len(src.At) > maxTime:
		return v, invalid("create the claim again", "the time has more than %d bytes", maxTime)
	case src.Volume != "":
		if preferred, err = s.SizeOf(ctx, *src); err != nil {
			return v, err
		}
		c.cloning <- struct{}{}
		defer func() { <-c.cloning }()
	}
	if spec.Size, err = chooseSize(req.CapacityRange, preferred); err != nil {
		return v, err
	}
	if err = s.Create(ctx, id, spec); errors.Is(err, volumes.ErrPurged) {
		// Annotating this claim works too, but the provisioner repeats an invalid request only after minutes.
		err = invalid("to get the other files, create the claim again with the annotation "+skipPurgedAnnotation+"=true",
			"%v", err)
	}
	return volumes.Volume{ID: id, Spec: spec, Capacity: spec.Size}, err
}
