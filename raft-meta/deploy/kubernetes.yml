# A three-member raft-meta cluster with a nightly backup. Use the image built from the Dockerfile in this directory.
# TLS is off: any pod that can reach port 2379 can read and change the data and the membership until you run `etcdctl auth enable`.
apiVersion: v1
kind: Service
metadata:
  name: raft-meta
spec:
  clusterIP: None
  # A member only becomes ready once it has found the others, so their names must resolve before then.
  publishNotReadyAddresses: true
  selector:
    app: raft-meta
  ports:
    - { name: peers, port: 2380 }
    - { name: metrics, port: 2381 }
---
# The client service, which only routes to ready members.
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
# The peer port grants full access, even with authentication enabled. Only members and the backup job may reach it.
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
  # Otherwise the second pod would wait for the first to be ready, and the first needs the second.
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
      # A service named etcd would otherwise inject ETCD_* variables.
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
          image: registry.example/raft-meta:0.5.0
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
            # List all members. Bootstrap needs every one, so pods that lose their volumes cannot form a second cluster.
            - --initial-cluster=raft-meta-0=http://raft-meta-0.raft-meta:2380,raft-meta-1=http://raft-meta-1.raft-meta:2380,raft-meta-2=http://raft-meta-2.raft-meta:2380
            # Without this, the history grows until a client compacts it. Omit it for kube-apiserver, which does.
            - --auto-compaction-retention=1h
          ports:
            - { name: clients, containerPort: 2379 }
            - { name: peers, containerPort: 2380 }
            - { name: metrics, containerPort: 2381 }
          # The probes use a separate port, so they keep working if you enable TLS.
          # A member only responds once its database is open. After an import or restore, it must build that first.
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
      # A hung job would block all later ones.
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
              image: registry.example/raft-meta:0.5.0
              securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
              resources:
                requests: { cpu: 100m, memory: 64Mi }
              env:
                - name: RAFT_META_ENDPOINTS
                  value: raft-meta-0.raft-meta:2380,raft-meta-1.raft-meta:2380,raft-meta-2.raft-meta:2380
              # One file per weekday. Last week's file is only replaced by a complete backup.
              command: [sh, -c, "exec raft-meta backup /backups/day-`date +%u`.backup"]
              volumeMounts:
                - { name: backups, mountPath: /backups }
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: raft-meta-backups }
