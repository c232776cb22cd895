package intake

import (
	"context"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/shards/placement"
	"dfs/shards/registry"
)

// surveyKey is the registry key of the latest survey.
const surveyKey = "restore-survey"

func init() { registry.Declare[survey](surveyKey) }

// A survey has the result of Intake.Room on each node. Storing an empty survey asks each node to
// add its result.
//
// The free space that nodes report all the time would not do. After an interrupted restore, the
// disks are full of data that the next attempt deletes, and each replica gives that space back at
// its own pace. Judged by the free space, a backup that fits would be refused.
type survey map[ids.NodeID]map[ids.Disk]int64

// Survey measures the disks of all running nodes, and describes the cluster (control.SurveyRestore).
func (in *Intake) Survey(ctx context.Context) (placement.Site, error) {
	err := registry.Update(ctx, in.Registry, surveyKey, func(*survey) (*survey, error) { return &survey{}, nil })
	if err == nil {
		_, err = in.Registry.Refresh(ctx)
	}
	if err != nil {
		return placement.Site{}, err
	}
	for {
		snapshot, changed := in.Registry.Snapshot()
		answers, _ := registry.Get[survey](snapshot, surveyKey)
		cluster := in.Cluster()
		silent := slices.IndexFunc(cluster.Nodes, func(n placement.Node) bool { return !n.Down && answers[n.ID] == nil })
		if silent < 0 {
			l, _ := in.layout()
			return cluster.Site(l, answers.byDisk()), nil
		}
		select {
		case <-changed:
		case <-time.After(pollPeriod): // the node may have failed
		case <-ctx.Done():
			err := errs.New(errs.Unavailable, "node %d has not measured its disks", cluster.Nodes[silent].ID)
			return placement.Site{}, hint.Add(err, "see: dfs status")
		}
	}
}

func (s survey) byDisk() map[placement.DiskID]int64 {
	room := map[placement.DiskID]int64{}
	for node, disks := range s {
		for number, bytes := range disks {
			room[placement.DiskID{Node: node, Number: number}] = bytes
		}
	}
	return room
}

// answerSurvey adds this node's result to the survey, if a survey exists and lacks the result.
func (in *Intake) answerSurvey(ctx context.Context) error {
	snapshot, _ := in.Registry.Snapshot()
	answers, asked := registry.Get[survey](snapshot, surveyKey)
	if !asked || answers[in.Self] != nil {
		return nil
	}
	return registry.Update(ctx, in.Registry, surveyKey, func(s *survey) (*survey, error) {
		if s != nil {
			(*s)[in.Self] = in.Room()
		}
		return s, nil
	})
}
