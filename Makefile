# Run `make` to list the targets.
SHELL := /bin/bash
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:

# Find Go even if it is not on PATH. scripts/prepare installs one in bin/go if the system's is too
# old, and S3 servers in bin/conda.
export PATH := $(CURDIR)/bin/go/bin:$(PATH):/usr/local/go/bin:/usr/lib/go/bin:$(CURDIR)/bin/conda/bin

# bin/dfs is static unless the rdma-core headers are installed. Then it is built with cgo and loads
# the RDMA libraries at run time, if present. VERBS= disables that.
export CGO_ENABLED ?= 0
VERBS ?= $(if $(and $(wildcard /usr/include/rdma/rdma_cma.h),$(shell command -v cc)),1)
verbs_build = $(if $(VERBS),CGO_ENABLED=1 $(cross_cc))
verbs_tags := $(if $(VERBS),-tags "verbs netgo osusergo")

# GOARCH=arm64 builds for that architecture, with Debian's cross compiler.
cross = $(filter-out $(shell go env GOHOSTARCH),$(GOARCH))
cross_cc = $(if $(cross),CC=$(subst amd64,x86_64,$(subst arm64,aarch64,$(cross)))-linux-gnu-gcc)

# The checks compile the tree in several variants. Leaving out the tables for debuggers and giving the
# compiler and the linker more memory saves a quarter of that time; stack traces and profiles are not
# affected. With -trimpath, all clones share one build cache. For a debugger, use go build.
build_flags := -trimpath -gcflags=all=-dwarf=false '-toolexec=env GOGC=400'
export GOFLAGS := $(subst $(build_flags),,$(GOFLAGS)) $(build_flags)

REVISION := $(shell git describe --always --dirty 2>/dev/null)
IMAGE ?= localhost/dfs:$(or $(REVISION),unknown)
PACKAGES ?= ./tests/faults ./tests/cluster ./tests/posix ./cmd/... ./fusefs ./...
SEEDS ?= 500
FIRST ?= 1
SOAK_SEEDS ?= 100000
SEED ?= $(DFS_SEED)
BENCHTIME ?= 1s
CUTS ?= 3
JOBS ?= $(if $(LONG),,fabric cluster power)
CYCLES ?= 50
HISTORIES ?= 50
ROUNDS ?= 6
PARTITIONS ?= 4
BACKUPS ?= 1
LONG ?= 1
FUZZTIME ?= 5000x
PEERS ?= $(notdir $(patsubst %/main.go,%,$(wildcard tests/peers/*/main.go)))

# Results are never taken from the test cache: it knows nothing of bin/dfs, the kernel or timing.
# Vet is left to the target lint.
gotest := go test -count=1 -vet=off -ldflags='-s -w'

# The runner links each test binary once, and runs tests side by side; see tests/runner/main.go. Many
# tests wait for timers, so it runs more processes at a time than two cores could keep busy.
# Some tests run make, which must not inherit the flags of this make.
runner := MAKEFLAGS= DFS_BINARY=$(CURDIR)/bin/dfs $(CURDIR)/bin/runner
SIDE_BY_SIDE ?= 3

# In the targets long and faults, PART=1 omits the tests in tests/slowest.txt, and PART=2 runs only those.
PART ?= 0

# Tests read the seed from the environment (tests/testenv). For fault injection make draws it, so
# that it is printed with the command even if the tests pass.
export DFS_SEED := $(SEED)
seeded = DFS_SEED=$(or $(SEED),$(strip $(shell od -An -N4 -tu4 /dev/urandom)))

.PHONY: help build package demo test long check race faults posix suites systemd ui csi sim new-seeds model soak mutants bench benchmarks peers lab lab-programs lint fuzz clean shim prepare prepare-race prepare-tests precompile runner
.PHONY: fixtures prepare-posix posix-three posix-five posix-clients
.PHONY: dist soak-dist image kubernetes kubernetes-cluster kubernetes-programs
.PHONY: soak-groups soak-objects soak-leases soak-engine soak-clusters soak-long soak-kernels soak-s3 soak-fuzz soak-mutants

help: ## list the targets
	@printf 'usage: make TARGET\n\n'
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  %-10s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
	@printf '\nRandomized tests print their seed as DFS_SEED=N. To replay it: make TARGET SEED=N,\n'
	@printf 'or for one test: DFS_SEED=N go test -run TEST ./PACKAGE\n'
	@printf '\nstart with: make demo\n'

build: shim ## build bin/dfs
	@mkdir -p bin
	$(verbs_build) go build $(verbs_tags) -ldflags '-X dfs/internal/leaf/dataformat.revision=$(REVISION)' -o bin/dfs ./cmd/dfs

package: build ## build a Debian package: bin/dfs_*.deb
	@scripts/package bin/dfs

dist: prepare ## build the release of HEAD in bin/dist: packages, archives and images for ARCHS="amd64 arm64", and the chart
	@scripts/dist bin/dist

# The same sources and the same Go give the same bytes.
image: shim ## build an OCI image for Kubernetes: bin/dfs-image.tar, named IMAGE=localhost/dfs:REVISION
	@rm -rf bin/image && mkdir -p bin/image/usr/bin bin/image/etc/ssl/certs bin/image/mnt
	$(image_build) ./cmd/dfs
	cd kubernetes && $(image_build) ./cmd/dfs-csi
	GOARCH= go -C scripts/image run ./roots >bin/image/etc/ssl/certs/ca-certificates.crt
	GOARCH= go -C scripts/image run . -name $(IMAGE) -arch $(shell go env GOARCH) -entrypoint /usr/bin/dfs-csi \
		-o $(CURDIR)/bin/dfs-image.tar $(CURDIR)/bin/image

image_build = CGO_ENABLED=0 go build -trimpath -buildvcs=false -ldflags '-s -w -X dfs/internal/leaf/dataformat.revision=$(REVISION)' \
	-o $(CURDIR)/bin/image/usr/bin/

demo: build ## start three nodes, show the tour of the README, stop them
	@scripts/prepare fuse
	scripts/demo bin/dfs

# A pattern for the tests of tests/long.txt, and the packages that have any.
long_tests = $(shell sed -n 's|/|$$/^|; s/^Test.*/^&$$/p' tests/long.txt | paste -sd '|')
long_packages = $(sort $(dir $(shell grep -rlE --include='*_test.go' \
	"^func ($$(grep -o '^Test[^/]*' tests/long.txt | paste -sd '|'))\b" .)))

# PACKAGES begins with the slowest packages, so that none of them is left to run alone at the end.
test: build runner ## the tests of all PACKAGES but the long ones: 5 minutes on 2 cores, once compiled
	@scripts/prepare fuse git net programs
	@$(runner) -only=quick -p=4 $(PACKAGES)

long: build runner ## the long tests that no other target runs, SIDE_BY_SIDE=3 at a time
	@scripts/prepare fuse git net programs minio
	@$(runner) -only=long -part=$(PART) -isolate -p=$(SIDE_BY_SIDE) \
		$(filter-out ./tests/faults/ ./tests/model/ ./tests/posix/,$(long_packages))

check: test long sim lint race demo mutants ## the checks before a commit; .ci/run adds posix, systemd, model, faults, fuzz, ui, csi and lab

# The pure cores have nothing that could race.
CONCURRENT = ./examples/... $(if $(LONG),./tests/bench/... ./cmd/... ./internal/backup/... ./internal/fs/restore/...) ./internal/api/... ./internal/cli/devcluster/... ./internal/fabric/... ./internal/fs/fsstore/... ./internal/fs/lease/... ./internal/fs/outbox/... ./internal/fs/stripe/... ./internal/fs/rights/... ./internal/fs/prefetch/... ./internal/fs/vfs/... ./internal/fs/state/... ./internal/fs/filelocks/... ./internal/fs/quota/... ./internal/fs/orphans/... ./internal/fs/reclaim/... ./internal/client/... ./internal/fs/guard/... ./internal/fs/changes/... ./internal/fs/history/... ./shards/registry/... ./fusefs/... ./internal/index/... ./internal/host/... ./internal/node/... ./internal/service/... ./internal/streams/... ./nvm/... ./replicated/... ./shards/... ./versionlog/... ./internal/leaf/tasks/...

# Nor have these tests, which take minutes under the race detector: each makes one call at a time,
# on thousands of inputs or a huge one. The targets test and long run them.
SEQUENTIAL := CallsBoundLongPaths CrashAtEveryOperation CrashDuringCompaction CrashDuringRecovery FailEveryOperation \
	FlippedBits.* FlipsInSmallFiles ManyLinks MovementIsSmall Operations RepairGap ScanCostIgnoresOtherTimes \
	TornAtEveryWord TruncateAndCrash TruncateKeepsCopies
sequential_tests = ^Test($(shell tr ' ' '|' <<<'$(SEQUENTIAL)'))$$

# By default the race detector delays every exit by a second, and the scripts run hundreds of commands.
race: prepare-race build ## tests of the packages with goroutines under the race detector; LONG= omits the long ones, cmd, backup and restore
	@scripts/prepare fuse programs servers $(if $(LONG),minio)
	DFS_BINARY=$(CURDIR)/bin/dfs GORACE="atexit_sleep_ms=0 $$GORACE" CGO_ENABLED=1 \
		$(gotest) -race -short -timeout 15m -skip '$(sequential_tests)$(if $(LONG),,|$(long_tests))' $(CONCURRENT)

faults: build runner ## long fault tests: CYCLES=50 kills under load, HISTORIES=50 checked for linearizability, groups
	@scripts/prepare fuse git net programs minio
	@go run ./tests/releases/download
	$(seeded) $(runner) -only=long -part=$(PART) -isolate -p=$(SIDE_BY_SIDE) -timeout=120m ./tests/faults -- \
		-cycles=$(CYCLES) -histories=$(HISTORIES) -rounds=$(ROUNDS) -partitions=$(PARTITIONS) -backups=$(BACKUPS) \
		-rebalance=7 -takeovers=$(if $(LONG),4,2) -moments=$(if $(LONG),1000,400)
ifneq ($(PART),1)
	@scripts/prepare mariadb
	$(seeded) DFS_BINARY=$(CURDIR)/bin/dfs $(gotest) -tags mariadb -run MariaDB ./internal/service/interpose ./tests/faults
endif

# Calls that cross the network take several times as long, so those runs repeat less. LONG= omits the run
# on the mounts of five nodes. On three nodes, it omits what the target test runs, and repeats less too.
FEWER ?= -steps=5000 -fsx=500 -crowd=100 -seeds=6 -coherence=500

posix: ## POSIX semantics on three nodes, on five and on clients
	@$(MAKE) --no-print-directory -k -j$(SIDE_BY_SIDE) posix-clients posix-three $(if $(LONG),posix-five)

prepare-posix: build runner
	@scripts/prepare fuse git programs servers

# The tests of each run share one cluster.
posix-three: prepare-posix
	$(runner) -timeout=25m $(if $(LONG),./tests/posix,-only=long -together ./tests/posix -- $(FEWER))

posix-five: prepare-posix
	$(runner) -timeout=25m ./tests/posix -- -nodes=5 $(FEWER)

posix-clients: prepare-posix
	$(runner) -timeout=25m ./tests/posix -- -nodes=5 -clients -tiny $(FEWER)

# The third-party suites whose directories are given, and how to run them; see docs/posix.md.
suite_dirs = $(strip $(if $(PJDFSTEST),-pjdfstest=$(abspath $(PJDFSTEST))) $(if $(LTP),-ltp=$(abspath $(LTP))) \
	$(if $(XFSTESTS),-xfstests=$(abspath $(XFSTESTS))) $(if $(SQLITE),-sqlite=$(abspath $(SQLITE))))
suite_flags = -nodes=$(or $(NODES),5) $(if $(CLIENTS),-clients) -cases='$(CASES)' $(if $(GROUP),-group=$(GROUP)) \
	$(if $(LIMIT),-limit=$(LIMIT))

suites: build ## PJDFSTEST=dir, LTP=dir, XFSTESTS=dir or SQLITE=dir, with CLIENTS=1 CASES="..." WRITEBACK=1; see docs/posix.md
	@scripts/prepare fuse suites
	@test -n '$(suite_dirs)' || { echo 'dfs: error: no suite is given'; echo 'dfs: hint: see docs/posix.md'; exit 1; } >&2
	$(if $(WRITEBACK),go build -ldflags '-X dfs/internal/fs/outbox.forced=1' -o bin/write-back/dfs ./cmd/dfs)
	cd tests/posix && DFS_BINARY=$(CURDIR)/bin/$(if $(WRITEBACK),write-back/)dfs $(gotest) -timeout 0 \
		-exec $(CURDIR)/tests/posix/testdata/suites/machine -run '^Test(Pjdfstest|LTP|Xfstests|SQLiteLocking)$$' \
		-args $(suite_dirs) $(suite_flags)

systemd: build ## the Debian package on six machines with systemd, through an upgrade and a power cut
	@scripts/prepare fuse net systemd
	tests/systemd/run bin/dfs

kubernetes: kubernetes-programs ## the Helm chart on a real kubelet, through faults and upgrades; PARTS="volumes nodes existing", or bench
	$(if $(filter bench,$(PARTS)),CGO_ENABLED=0 go build -o bin/kubernetes/ ./tests/bench/dfs-bench)
	go -C scripts/image test ./...
	tests/kubernetes/cluster tests/kubernetes/run $(PARTS)

kubernetes-cluster: kubernetes-programs ## start that Kubernetes with the image of dfs, and say how to enter it
	tests/kubernetes/cluster

kubernetes-programs: image
	@scripts/prepare fuse net kubernetes
	@$(MAKE) --no-print-directory bin/kubernetes/idle.tar

bin/kubernetes/idle.tar: tests/kubernetes/images tests/kubernetes/go.mod kubernetes/chart/values.yaml
	tests/kubernetes/images

ui: build runner ## the page of dfs ui, in Chromium; SCREENSHOTS=dir saves its views
	@scripts/prepare fuse browser
	cd tests/browser && $(runner) -binaries=$(CURDIR)/bin/tests/browser . -- -screenshots=$(abspath $(SCREENSHOTS))

csi: build runner ## the Kubernetes driver without Kubernetes: csi-sanity, and CRASHES=2 crashes in each call
	@scripts/prepare fuse programs
	cd kubernetes && $(runner) -binaries=$(CURDIR)/bin/tests/kubernetes -p=2 -timeout=30m \
		$(if $(CRASHES),./cmd/dfs-csi -- -crashes=$(CRASHES),./...)

# The targets test and long run the first 20 seeds of tests/sim, and the first 30 of each scenario of
# tests/sim/groups. The target sim goes on from there, and costly scenarios get fewer seeds.
# Arguments: package, tests, number of seeds to leave out, last seed.
simulate = $(runner) -v -timeout=60m $(1) -- -test.run='^Test($(2))$$' -first=$$(($(3) + 1)) -seeds=$$(($(4) - $(3)))

sim: runner ## simulate whole clusters: the seeds after those of test and long up to SEEDS=500, or one with SEED=7
	@test $(SEEDS) -ge 250 || { echo 'dfs: error: SEEDS must be at least 250'; echo 'dfs: hint: make test runs fewer'; exit 1; } >&2
	$(call simulate,./tests/sim,Sim,20,$(SEEDS))
	$(if $(SEED),,$(call simulate,./tests/sim,Sim,$(SEEDS),$(SEEDS) * 2) -with=copies)
	$(call simulate,./tests/sim/groups,Sim,30,$(SEEDS) * 2)
	$(call simulate,./tests/sim/groups,Mounts|Histories,30,$(SEEDS))
	$(call simulate,./tests/sim/groups,Objects|Upgrades$(if $(SEED),,|LostViews|Copies|Disks),30,$(SEEDS) / 2)
	$(call simulate,./tests/sim/groups,Leases|Walks|Confinement|WriteBack|Jobs|Rights|Striping$(if $(SEED),,|Formation|Disasters|Images),30,$(SEEDS) / 5)

# Each commit gets seeds of its own, so that CI keeps exploring, and a failure can be replayed from the commit alone.
commit_seed = $(shell printf %d 0x$$(git rev-parse HEAD 2>/dev/null | cut -c1-10 | grep . || echo 1))
NEW_SEEDS ?= 5
unseeded_tests := Scaling|IdleTraffic|CostOf|SameSeed|RecoveryOf|SyncOn

new-seeds: runner ## NEW_SEEDS=5 seeds of every scenario of the simulators, from the commit's hash or from FROM=1000
	$(runner) -v -timeout=0 ./tests/sim -- -test.run='^TestSim$$' -first=$(or $(FROM),$(commit_seed)) -seeds=$(NEW_SEEDS)
	$(runner) -v -timeout=0 ./tests/sim/groups -- -test.skip='$(unseeded_tests)' \
		-first=$(or $(FROM),$(commit_seed)) -seeds=$(NEW_SEEDS)

SOAK ?= groups objects leases engine clusters long kernels s3 dist fuzz mutants
soak_sim = $(gotest) -v -timeout 0 $(1) -run '^$(2)$$' -args -first=$(FIRST) -seeds=$(SOAK_SEEDS)

soak: $(addprefix soak-,$(SOAK)) ## hours of faults: SOAK="groups objects leases engine clusters long kernels s3 dist fuzz mutants", SOAK_SEEDS=100000 from FIRST=1

soak-groups: prepare
	$(call soak_sim,./tests/sim/groups,TestSim) -failures=100
	$(call soak_sim,./tests/sim/groups,TestDisks) -failures=100
	$(call soak_sim,./tests/sim/groups,TestReadAhead) -failures=100
	$(call soak_sim,./tests/sim/groups,TestDisasters) -failures=100
	$(call soak_sim,./tests/sim/groups,TestMissedMoves) -failures=100
	$(call soak_sim,./tests/sim/groups,TestIncarnations) -failures=100
	$(call soak_sim,./tests/sim/groups,TestFormation) -failures=100
	$(call soak_sim,./tests/sim/groups,TestUpgrades) -failures=100
	$(call soak_sim,./tests/sim/groups,TestStriping) -failures=100
	$(call soak_sim,./tests/sim/groups,TestHistories) -failures=100

soak-objects: prepare
	$(call soak_sim,./tests/sim/groups,TestObjects) -failures=100

soak-leases: prepare
	$(call soak_sim,./tests/sim/groups,TestLeases) -failures=100
	$(call soak_sim,./tests/sim/groups,TestWalks) -failures=100
	$(call soak_sim,./tests/sim/groups,TestConfinement) -failures=100
	$(call soak_sim,./tests/sim/groups,TestWriteBack) -failures=100
	$(call soak_sim,./tests/sim/groups,TestJobs) -failures=100
	$(call soak_sim,./tests/sim/groups,TestRights) -failures=100
	$(call soak_sim,./tests/sim/groups,TestOrphans) -failures=100
	$(call soak_sim,./tests/sim/groups,TestMounts) -failures=100

soak-engine: sim
	$(call soak_sim,./tests/sim,TestSim)

soak-clusters:
	$(MAKE) --no-print-directory faults CYCLES=200 HISTORIES=200 ROUNDS=30 PARTITIONS=40 BACKUPS=20
	$(MAKE) --no-print-directory long
	$(MAKE) --no-print-directory posix FEWER=-seeds=100
	$(MAKE) --no-print-directory race
	$(MAKE) --no-print-directory csi CRASHES=100
	$(MAKE) --no-print-directory lab
	$(gotest) -timeout 0 ./tests/cluster -run TestHistoryAgainstModel -args -model-first-seed=$(FIRST) -model-seeds=300

DURATION ?= 1h

soak-long: build
	@scripts/prepare fuse
	@mkdir -p bin/soak
	DFS_BINARY=$(CURDIR)/bin/dfs $(gotest) -v -timeout 0 ./tests/faults -run '^TestLongRun$$' \
		-args -duration=$(DURATION) -results=$(CURDIR)/bin/soak

soak-kernels: build
	@scripts/prepare fuse programs lab
	install -D -t bin/lab bin/dfs
	go test -c -vet=off -ldflags='-s -w' -o bin/lab/ ./tests/posix ./tests/cluster ./fusefs ./fusefs/internal/proc
	LIMIT=21600 tests/lab/run kernel

soak-s3: prepare
	@scripts/prepare minio seaweedfs
	$(gotest) -timeout 0 ./internal/backup -run '^TestRandomHistories$$' -args -seeds=2000
	$(gotest) ./internal/backup/store -run '^TestS3Server$$' -args -pages -server=minio
	$(gotest) ./internal/backup/store -run '^TestS3Server$$' -args -pages -server=weed
	$(gotest) -timeout 0 ./tests/faults -run '^TestBackupOnBadDay$$' -args -bad-days=50
	$(gotest) -timeout 0 ./tests/faults -run '^TestBackupOnBadDay$$' -args -bad-days=10 -s3-server=weed

soak-dist: dist
	scripts/reproduce bin/dist

soak-mutants: mutants

soak-fuzz:
	$(MAKE) --no-print-directory fuzz FUZZTIME=30s

model: runner ## check the Promela models of view change, takeover and hand-over, and their mutants
	@scripts/prepare cc spin
	@set -o pipefail; $(runner) -v ./tests/model | grep -a -v -e '^=== '

# Some mutants are caught when a test gives up waiting, which leaves a core idle.
mutants: prepare ## every seeded bug must be caught by a test; LONG= runs only those of the simulators
	@set -o pipefail; $(gotest) -timeout 60m -parallel $$(($$(nproc) + 1)) -v ./tests/mutants -args -all $(if $(LONG),,-simulated) | \
		grep -a -v -e '^=== ' -e '--- PASS'

bench: build ## build bin/dfs-bench, which measures and compares dfs binaries
	$(verbs_build) go build $(verbs_tags) -o bin/dfs-bench ./tests/bench/dfs-bench

benchmarks: bench ## run the benchmarks of the packages, then those of a cluster through its mounts
	go test -run '^$$' -bench . -benchmem -benchtime $(BENCHTIME) ./...
	bin/dfs-bench multicast
	bin/dfs-bench replication
	bin/dfs-bench objects
	bin/dfs-bench fs --cluster
	bin/dfs-bench failover
	bin/dfs-bench scale
	bin/dfs-bench removal

peers: build ## benchmarks against other systems: PEERS="etcd filesystems zookeeper", with FLAGS for one
	@scripts/prepare $(if $(filter-out filesystems,$(PEERS)),peers) $(if $(filter filesystems,$(PEERS)),fuse filesystems)
	set -e; for peer in $(PEERS); do go -C tests/peers run ./$$peer $(FLAGS); done

lab: ## RDMA and persistent memory, in a virtual machine: JOBS="fabric siw cluster groups nvm power" CUTS=3; LONG= omits siw, groups and nvm
	@scripts/prepare go git cc lab
	$(MAKE) --no-print-directory lab-programs
	CUTS=$(CUTS) tests/lab/run $(JOBS)

lab-programs: # binaries for the guest
	$(MAKE) --no-print-directory bench VERBS=1
	install -D -t bin/lab bin/dfs bin/dfs-bench
	CGO_ENABLED=1 go test -c -tags "verbs netgo osusergo" -o bin/lab/verbs.test ./internal/fabric/verbs
	go test -c -o bin/lab/nvm.test ./nvm

lint: prepare ## go vet, staticcheck, gofmt
	@test -z "$$(gofmt -l $$(git ls-files '*.go'))" || { gofmt -l $$(git ls-files '*.go'); echo 'dfs: hint: gofmt -w the files above'; exit 1; }
	go vet ./...
	go -C tests/peers vet ./...
	go -C tests/browser vet ./...
	go -C kubernetes vet ./...
	go tool staticcheck ./...
	staticcheck=$$(go tool -n staticcheck) && cd kubernetes && $$staticcheck ./...
	$(if $(VERBS),CGO_ENABLED=1 go vet -tags verbs ./internal/fabric/verbs)

comma := ,

fuzz: prepare ## fuzz every decoder with FUZZTIME=5000x inputs, or for a time: FUZZTIME=1m; FUZZ=views,sst selects
	scripts/fuzz $(FUZZTIME) $(addprefix ./,$(subst $(comma), ,$(FUZZ)))

# The packages that call golden.Check.
golden_packages = $(sort $(dir $(shell grep -rl --include='*_test.go' '"dfs/tests/golden"' . | grep -v '^./tests/')))

fixtures: build ## record the fixtures of the tree's release; FINAL=1 then forbids any change to them
	@scripts/prepare fuse programs
	DFS_RECORD=1 $(gotest) -run '^TestGolden' $(golden_packages)
	DFS_RECORD=1 DFS_BINARY=$(CURDIR)/bin/dfs $(gotest) ./tests/fixtures
	$(if $(FINAL),DFS_RECORD=1 DFS_FINAL=1 $(gotest) -run '^TestFinalReleases$$' ./tests/fixtures)

clean: ## remove build output
	go clean -testcache
	rm -rf bin internal/service/interpose/shim/*.so internal/service/interpose/shim/*.loader

shim: prepare # the library that dfs embeds and preloads into replicated servers
	@scripts/prepare $(if $(cross),cross,cc)
	@$(cross_cc) internal/service/interpose/shim/build $$(go env GOARCH)

runner: prepare
	@go build -buildvcs=false -o bin/runner ./tests/runner

prepare:
	@scripts/prepare go git

prepare-tests: shim # after shim, because only one apt-get can run at a time
	@scripts/prepare servers programs net spin minio

prepare-race:
	@scripts/prepare go git cc

# Fills the build cache for ui, csi and lab, and links nothing. .ci/run does that while other steps wait for timers.
compile_only = list -export -deps -f '{{""}}'
precompile: prepare-race
	go -C tests/browser $(compile_only) -test .
	go -C kubernetes $(compile_only) -test ./...
	CGO_ENABLED=1 go $(compile_only) -tags "netgo osusergo" ./cmd/dfs ./tests/bench/dfs-bench
