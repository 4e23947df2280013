package metadata

import (
	"math"
	"math/rand/v2"
	"slices"
)

// maxBranches limits the branches that a history remembers.
const maxBranches = 8

// Branch is the part of a history's life between two restores or take-overs. After either, the cluster may write other
// records at offsets that the store already has. The name of each pack therefore has the branch that uploaded it.
type Branch struct {
	ID uint32
	// From is the offset below which the packs of the previous branch are those of this one too.
	From int64
}

// Branches are the current branch of a history and its ancestors, oldest first. The list is immutable.
type Branches []Branch

// NewBranch returns a branch with a random ID.
func NewBranch(from int64) Branch { return Branch{ID: 1 + rand.Uint32N(math.MaxUint32), From: from} }

// CurrentID returns the ID of the newest branch, or 0 if there is none.
func (all Branches) CurrentID() uint32 {
	if len(all) == 0 {
		return 0
	}
	return all[len(all)-1].ID
}

// With returns the list with a new current branch.
func (all Branches) With(b Branch) Branches {
	return append(slices.Clone(all[max(len(all)+1-maxBranches, 0):]), b)
}

// SharedEnd returns the offset below which the packs of a branch have the records of the current one. An ID that the
// list lacks may be that of a forgotten ancestor.
func (all Branches) SharedEnd(id uint32) int64 {
	end := int64(math.MaxInt64)
	for _, later := range all[all.indexOf(id)+1:] {
		end = min(end, later.From)
	}
	return end
}

// DescendsFrom reports whether the current branch of another list is an ancestor of this one's.
func (all Branches) DescendsFrom(other Branches) bool {
	return all.CurrentID() != other.CurrentID() && (len(other) == 0 || all.indexOf(other.CurrentID()) >= 0)
}

func (all Branches) indexOf(id uint32) int {
	return slices.IndexFunc(all, func(b Branch) bool { return b.ID == id })
}
