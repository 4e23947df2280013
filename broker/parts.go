package broker

// sharedParts holds the parts of a node that all others build on.
type sharedParts struct {
	*nodeEnv
	life      *lifecycle
	incidents *incidentLog
	logs      *logTable
	rounds    *reconcileRounds
	meta      *metaClient
	space     *diskSpace
	storage   *localStorage
}

// newSharedParts creates the shared parts and connects them. It starts nothing.
func newSharedParts(env *nodeEnv) *sharedParts {
	p := &sharedParts{nodeEnv: env, life: newLifecycle(env), incidents: newIncidentLog(env), logs: newLogTable()}
	p.rounds = newReconcileRounds(p.life)
	p.meta = newMetaClient(env, p.life, p.rounds)
	p.storage = &localStorage{nodeEnv: env, life: p.life, meta: p.meta, rounds: p.rounds, incidents: p.incidents}
	p.space = newDiskSpace(env, p.storage.unflushedBytes)
	p.storage.space = p.space
	return p
}
