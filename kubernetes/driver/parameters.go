package driver

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"

	"dfs/internal/client"
	"dfs/internal/host/config"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/retention"
	"dfs/internal/leaf/timefmt"
	"dfs/internal/linux/mountpoint"
	"dfs/kubernetes/kubeapi"
	"dfs/kubernetes/volumes"
)

// The parameters of a volume.
const (
	retentionKey = "retention"
	historyKey   = "history" // also in the volume's context, which the Node gets
	budgetKey    = "historyBudget"
	// In Kubernetes, annotations give these two for each claim.
	atKey         = "at"
	skipPurgedKey = "skipPurged"

	// The provisioner and the snapshotter add parameters with this prefix.
	kubernetesPrefix = "csi.storage.k8s.io/"
	claimNameKey     = kubernetesPrefix + "pvc/name"
	claimSpaceKey    = kubernetesPrefix + "pvc/namespace"

	atAnnotation         = Name + "/" + atKey
	skipPurgedAnnotation = Name + "/" + skipPurgedKey
)

// Sizes in bytes. A quota also limits names and extended attributes, so a tiny one would admit no file.
const (
	defaultSize = 1 << 30
	minSize     = 1 << 20
)

// maxTime bounds the text of a time, which may be the name of a snapshot.
const maxTime = 255

// parseParameters returns the Spec for the parameters of a volume, without its size and its source volume.
func parseParameters(parameters map[string]string) (volumes.Spec, error) {
	const fix = "correct the parameters of the StorageClass"
	spec := volumes.Spec{Keep: retention.Forever, History: "on"}
	for _, key := range slices.Sorted(maps.Keys(parameters)) {
		var err error
		switch value := parameters[key]; {
		case key == retentionKey:
			spec.Keep, err = retention.ParseKeep(value)
		case key == historyKey:
			spec.History = value
			if !slices.Contains([]string{"on", "root", "off"}, value) {
				err = errs.New(errs.Invalid, `%q is none of "on", "root" and "off"`, value)
			}
		case key == budgetKey: // Kubernetes writes 50Gi for 50GiB
			if strings.HasSuffix(value, "i") {
				value += "B"
			}
			err = (*config.Size)(&spec.Budget).UnmarshalText([]byte(value))
		case key == atKey:
			spec.Source.At = value
		case key == skipPurgedKey:
			spec.Source.SkipPurged = value == "true"
		case !strings.HasPrefix(key, kubernetesPrefix):
			return spec, invalid(fix+": they are "+retentionKey+", "+historyKey+" and "+budgetKey,
				"unknown parameter %q", key)
		}
		if err != nil {
			return spec, invalid(fix, "parameter %s: %v", key, err)
		}
	}
	return spec, nil
}

// applyAnnotations adds to src what the annotations of a request's claim say. It fails with errs.NotFound if the claim
// is gone.
func applyAnnotations(
	ctx context.Context, api *kubeapi.Client, req *csi.CreateVolumeRequest, src *volumes.Source,
) error {
	parameters := req.Parameters
	name := kubeapi.Name{
		Namespace: parameters[claimSpaceKey], Resource: "persistentvolumeclaims", Name: parameters[claimNameKey],
	}
	if name.Name == "" {
		return hint.Add(errs.New(errs.NotSupported, "the request does not name its claim, which may ask for a time"),
			"start the provisioner with --extra-create-metadata")
	}
	var claim struct {
		Metadata struct {
			UID               string
			CreationTimestamp time.Time
			Annotations       map[string]string
		}
	}
	// The provisioner names a volume after the UID of its claim.
	switch err := api.Get(ctx, name, &claim); {
	case errors.Is(err, errs.NotFound), err == nil && !strings.HasSuffix(req.Name, claim.Metadata.UID):
		return errs.New(errs.NotFound, "the claim of volume %s was deleted", req.Name)
	case err != nil:
		return hint.Add(err, "the controller's service account must be allowed to get claims")
	}
	const fix = "create the claim again with an annotation such as " + atAnnotation + ": 2026-01-31T10:00:00Z"
	for key, value := range claim.Metadata.Annotations {
		switch {
		case key == skipPurgedAnnotation:
			src.SkipPurged = value == "true"
		case key == atAnnotation && strings.TrimSpace(value) == "":
			return invalid(fix, "the annotation %s is empty", key)
		case key == atAnnotation:
			src.At = anchor(value, claim.Metadata.CreationTimestamp)
		case strings.HasPrefix(key, Name+"/"):
			return invalid(fix, "unknown annotation %s", key)
		}
	}
	return nil
}

// anchor makes a time such as "-10m" count from the creation of its claim. Otherwise it would name a later moment
// with each attempt. Any other text stays as it is.
func anchor(text string, created time.Time) string {
	ago, ok := timefmt.ParseAgo(text)
	if span, relative := strings.CutPrefix(text, "-"); relative {
		var err error
		ago, err = hlc.ParseSpan(span)
		ok = err == nil
	}
	if !ok {
		return text
	}
	return created.Add(-ago).UTC().Format(time.RFC3339Nano)
}

// chooseSize returns the size for a range, which may be nil. preferred counts if the range has no lower bound.
func chooseSize(r *csi.CapacityRange, preferred int64) (int64, error) {
	least, most := r.GetRequiredBytes(), r.GetLimitBytes()
	if least < 0 || most < 0 {
		return 0, errs.New(errs.Invalid, "the capacity is negative")
	}
	size := max(cmp.Or(least, min(preferred, cmp.Or(most, preferred))), minSize)
	if !within(r, size) {
		return 0, hint.Add(errs.New(errs.Range, "no size is between %d and %d bytes", max(least, minSize), most),
			"raise the limit")
	}
	return size, nil
}

func within(r *csi.CapacityRange, size int64) bool {
	return size >= r.GetRequiredBytes() && (r.GetLimitBytes() == 0 || size <= r.GetLimitBytes())
}

// checkCapabilities fails with errs.Invalid unless there are some and the driver has them all.
func checkCapabilities(all ...*csi.VolumeCapability) error {
	if len(all) == 0 || all[0] == nil {
		return errs.New(errs.Invalid, "the request has no volume capability")
	}
	for _, c := range all {
		switch fsType := c.GetMount().GetFsType(); {
		case c.GetBlock() != nil:
			return invalid("create the claim with volumeMode: Filesystem", "dfs has no block volumes")
		case c.GetMount() == nil || c.GetAccessMode().GetMode() == csi.VolumeCapability_AccessMode_UNKNOWN:
			return errs.New(errs.Invalid, "a volume capability has no access type or no access mode")
		case fsType != "" && fsType != "dfs" && fsType != mountpoint.Type:
			return invalid("remove csi.storage.k8s.io/fstype from the StorageClass",
				"a dfs volume cannot be of type %q", fsType)
		}
		if _, err := mountOptions(c, "", false); err != nil {
			return err
		}
	}
	return nil
}

// permitKey, in the publish context, has the directory without which the machine gets no client. A call that was
// delayed until the volume has moved on could otherwise make a second writer.
const permitKey = "permit"

// writableKey is "true" in the context of a volume that has both a reader's and a writer's access mode. The Node cannot
// tell from its capability, because the kubelet passes only the first mode. The publish context would not do: two
// PersistentVolumes with one handle share it, although one of them may be only for reading.
const writableKey = "writable"

// isReadOnly reports whether no pod may write with a capability and a volume context, which may be nil.
func isReadOnly(c *csi.VolumeCapability, volume map[string]string) bool {
	return strings.HasSuffix(c.GetAccessMode().GetMode().String(), "_READER_ONLY") && volume[writableKey] != "true"
}

// volumeContext returns what a Node needs to know of a new volume.
func volumeContext(spec volumes.Spec, all []*csi.VolumeCapability) map[string]string {
	volume := map[string]string{historyKey: spec.History}
	writers := slices.DeleteFunc(slices.Clone(all), func(c *csi.VolumeCapability) bool { return isReadOnly(c, nil) })
	if len(writers) > 0 && len(writers) < len(all) {
		volume[writableKey] = "true"
	}
	return volume
}

// isExclusive reports whether a capability is for one machine at a time.
func isExclusive(c *csi.VolumeCapability) bool {
	return strings.HasPrefix(c.GetAccessMode().GetMode().String(), "SINGLE_NODE_")
}

// mountOptions returns the options of dfs mount for a capability and the parameter history, which may be "".
func mountOptions(c *csi.VolumeCapability, history string, readOnly bool) (string, error) {
	const fix = "correct the mountOptions; dfs mount --help lists them"
	given := strings.Join(c.GetMount().GetMountFlags(), ",")
	for option := range strings.SplitSeq(given, ",") {
		if strings.HasPrefix(option, historyKey+"=") {
			return "", invalid("set the parameter history of the StorageClass",
				"%s is not a mount option of a volume", option)
		}
	}
	options := strings.TrimPrefix(given+",fg,timeout="+patience.String()+",history="+cmp.Or(history, "on"), ",")
	if readOnly {
		options += ",ro"
	}
	config, err := client.NewConfig("/data", "/mount", options, false)
	if err != nil {
		return "", invalid(fix, "%v", err)
	}
	if config.Metrics != "" { // the second volume on a machine would find the port taken
		return "", invalid(fix, "metrics is not a mount option of a volume")
	}
	return options, nil
}

// hasReadOnly reports whether a result of mountOptions is for a read-only mount.
func hasReadOnly(options string) bool {
	c, _ := client.NewConfig("/data", "/mount", options, false)
	return c.Flags.Has(unix.MS_RDONLY)
}
