# Three members of raft-meta, and a backup every night. Give it the image built from the Dockerfile beside this file.
# It has no TLS: every pod that reaches port 2379 can read and change the data and the members, until `etcdctl auth enable`.
apiVersion: v1
kind: Service
metadata:
  name: raft-meta
spec:
  clusterIP: None
  # A member is ready only when it has found the others. So they need their names before they are ready.
  publishNotReadyAddresses: true
  selector:
    app: raft-meta
  ports:
    - { name: peers, port: 2380 }
    - { name: metrics, port: 2381 }
---
# For clients: only the members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: raft-meta-clients
spec:
  selector:
    app: raft-meta
  ports:
    - { name: clients, port: 2379 }
---
# The port for peers gives all rights, also with users enabled. Only the members and the backup reach it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: raft-meta
spec:
  podSelector:
    matchLabels:
      app: raft-meta
  ingress:
    - ports:
        - port: 2379
        - port: 2381
    - from:
        - podSelector:
            matchLabels:
              app: raft-meta
        - podSelector:
            matchLabels:
              app: raft-meta-backup
      ports:
        - port: 2380
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raft-meta
spec:
  serviceName: raft-meta
  replicas: 3
  # Otherwise the second pod would wait until the first is ready, which waits for the second.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: raft-meta
  template:
    metadata:
      labels:
        app: raft-meta
    spec:
      terminationGracePeriodSeconds: 30
      # A service with the name etcd would set variables that begin with ETCD_.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app: raft-meta
      containers:
        - name: raft-meta
          image: registry.example/raft-meta:0.4.0
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          resources:
            requests: { cpu: 500m, memory: 512Mi }
          env:
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
          # The image sets the data directory, /data/raft-meta.
          args:
            - --name=$(POD)
            - --log-format=json
            - --listen-client-urls=http://0.0.0.0:2379
            - --advertise-client-urls=http://$(POD).raft-meta.$(NAMESPACE).svc:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            # Name all members. Forming needs each of them, so pods that have lost their volumes form no second cluster.
            - --initial-cluster=raft-meta-0=http://raft-meta-0.raft-meta:2380,raft-meta-1=http://raft-meta-1.raft-meta:2380,raft-meta-2=http://raft-meta-2.raft-meta:2380
            # Without this, the history grows until a client compacts it. kube-apiserver does: leave it out there.
            - --auto-compaction-retention=1h
          ports:
            - { name: clients, containerPort: 2379 }
            - { name: peers, containerPort: 2380 }
            - { name: metrics, containerPort: 2381 }
          # The probes have a port of their own, so they stay as they are if the members get certificates.
          # A member answers only when it has opened its database, which it builds first after an import or a restore.
          startupProbe:
            httpGet: { path: /livez, port: 2381 }
            periodSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: { path: /livez, port: 2381 }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /readyz, port: 2381 }
            periodSeconds: 5
            timeoutSeconds: 3
          volumeMounts:
            - { name: data, mountPath: /data }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raft-meta
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: raft-meta
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: raft-meta-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 20Gi
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: raft-meta-backup
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A job that hangs would keep all later ones from starting.
      activeDeadlineSeconds: 3600
      template:
        metadata:
          labels:
            app: raft-meta-backup
        spec:
          restartPolicy: OnFailure
          securityContext:
            runAsNonRoot: true
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: backup
              image: registry.example/raft-meta:0.4.0
              securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
              resources:
                requests: { cpu: 100m, memory: 64Mi }
              env:
                - name: RAFT_META_ENDPOINTS
                  value: raft-meta-0.raft-meta:2380,raft-meta-1.raft-meta:2380,raft-meta-2.raft-meta:2380
              # One file for each day of the week. That of last week is replaced only by one that is whole.
              command: [sh, -c, "exec raft-meta backup /backups/day-`date +%u`.backup"]
              volumeMounts:
                - { name: backups, mountPath: /backups }
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: raft-meta-backups }
