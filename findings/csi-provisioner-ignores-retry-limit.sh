#!/bin/bash
# sigs.k8s.io/sig-storage-lib-external-provisioner v13.1.0, the controller of csi-provisioner v6.4.1: the option
# RetryIntervalMax, which --retry-interval-max sets, does not apply to a claim that the driver has refused with
# InvalidArgument. The controller waits its default of five minutes, even if the claim is corrected meanwhile.
#
# Seen within 5 s, with a limit of 100 ms and a change to the claim after 1 s:
#   Unavailable: tried again
#   InvalidArgument: tried once
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat > main.go <<'END'
package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	core "k8s.io/api/core/v1"
	storage "k8s.io/api/storage/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/util/workqueue"
	lib "sigs.k8s.io/sig-storage-lib-external-provisioner/v13/controller"
)

type refuser struct {
	lib.Provisioner
	code  codes.Code
	calls atomic.Int32
}

func (r *refuser) Provision(context.Context, lib.ProvisionOptions) (*core.PersistentVolume, lib.ProvisioningState, error) {
	r.calls.Add(1)
	return nil, lib.ProvisioningFinished, status.Error(r.code, "refused")
}

func main() {
	const driver, limit = "example.com/driver", 100 * time.Millisecond
	ctx := context.Background()
	for _, code := range []codes.Code{codes.Unavailable, codes.InvalidArgument} {
		class := &storage.StorageClass{ObjectMeta: meta.ObjectMeta{Name: "class", UID: "1"}, Provisioner: driver}
		claim := &core.PersistentVolumeClaim{ObjectMeta: meta.ObjectMeta{Name: "claim", Namespace: "default", UID: "2"}}
		claim.Annotations = map[string]string{"volume.kubernetes.io/storage-provisioner": driver}
		claim.Spec.StorageClassName = &class.Name
		client, r := fake.NewSimpleClientset(class, claim), &refuser{code: code}
		go lib.NewProvisionController(ctx, client, driver, r, lib.LeaderElection(false), lib.FailedProvisionThreshold(0),
			lib.RateLimiter(workqueue.NewTypedItemExponentialFailureRateLimiter[string](limit, limit)),
			lib.RetryIntervalMax(limit)).Run(ctx)
		time.Sleep(time.Second)
		claim.Annotations["example.com/corrected"] = "true"
		if _, err := client.CoreV1().PersistentVolumeClaims("default").Update(ctx, claim, meta.UpdateOptions{}); err != nil {
			panic(err)
		}
		time.Sleep(4 * time.Second)
		fmt.Printf("%v: %s\n", code, []string{"never tried", "tried once", "tried again"}[min(r.calls.Load(), 2)])
	}
}
END
go mod init finding 2>/dev/null
go get sigs.k8s.io/sig-storage-lib-external-provisioner/v13/controller@v13.1.0 k8s.io/client-go/kubernetes/fake@v0.37.1 2>/dev/null
go build -mod=mod -gcflags='all=-N -l' # the compiler takes minutes less
./finding 2>/dev/null | tee output
diff - output <<'END'
Unavailable: tried again
InvalidArgument: tried once
END
