# Three metastore members, four bookies, and a pod for the `inkfast` command.
#
# Follow bookie/docs/containers.md: you must push an image and enter its name below, create the secrets, and
# run `inkfast metastore init`. This file holds no state, so you can apply it again.
apiVersion: v1
kind: Service
metadata:
  name: inkfast-metastore
  labels: {app: inkfast-metastore}
spec:
  clusterIP: None
  # A pod becomes ready only after it was reached by its name.
  publishNotReadyAddresses: true
  selector: {app: inkfast-metastore}
  ports:
    - {name: quic, port: 7000, protocol: UDP}
    - {name: http, port: 7180, protocol: TCP}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: inkfast-metastore
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: inkfast-metastore}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: inkfast-metastore
spec:
  serviceName: inkfast-metastore
  # The start scripts list the members.
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: inkfast-metastore}
  template:
    metadata:
      labels: {app: inkfast-metastore}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "7180"}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: inkfast-metastore}
      # Nodes without a zone label remain usable. If all have one, use DoNotSchedule: see bookie/docs/containers.md.
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: inkfast-metastore}
      containers:
        - name: metastore
          image: registry.example.com/inkfast:VERSION
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          command: [bash, -c]
          args:
            - |
              address=$POD.inkfast-metastore.$NAMESPACE.svc:7000
              join=()
              for member in inkfast-metastore-{0,1,2}.inkfast-metastore.$NAMESPACE.svc:7000; do
                [ "$member" = "$address" ] || join+=(--join "$member")
              done
              # The operator puts this directory here after `metastore recover`: see bookie/docs/containers.md.
              if [ -e /var/lib/inkfast/metastore-recovered ]; then
                mv -T --backup=numbered /var/lib/inkfast/metastore-recovered /var/lib/inkfast/metastore || exit
              fi
              # The backups are on the member's own volume, so copy them out of the cluster regularly.
              exec inkfast start metastore --dir /var/lib/inkfast/metastore --certs /etc/inkfast \
                --backup-dir /var/lib/inkfast/backups --backup-keep 6 \
                --listen "0.0.0.0:7000" --advertise "$address" --http "0.0.0.0:7180" "${join[@]}"
          ports:
            - {name: quic, containerPort: 7000, protocol: UDP}
            - {name: http, containerPort: 7180, protocol: TCP}
          resources:
            requests: {cpu: 250m, memory: 512Mi}
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            timeoutSeconds: 5
            # Longer than DNS caches keep the pod's previous address. minReadySeconds would not do: many
            # Kubernetes releases ignore it with podManagementPolicy: Parallel.
            initialDelaySeconds: 35
          volumeMounts:
            - {name: data, mountPath: /var/lib/inkfast}
            - {name: certs, mountPath: /etc/inkfast, readOnly: true}
      volumes:
        - name: certs
          secret:
            secretName: inkfast-certs
            defaultMode: 0440
            items:
              - {key: ca.pem, path: ca.pem}
              - {key: metastore.pem, path: metastore.pem}
              - {key: metastore.key, path: metastore.key}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
---
apiVersion: v1
kind: Service
metadata:
  name: inkfast-bookie
  labels: {app: inkfast-bookie}
spec:
  clusterIP: None
  # A pod becomes ready only after it was reached by its name.
  publishNotReadyAddresses: true
  selector: {app: inkfast-bookie}
  ports:
    - {name: quic, port: 7001, protocol: UDP}
    - {name: http, port: 7180, protocol: TCP}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: inkfast-bookie
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: inkfast-bookie}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: inkfast-bookie
spec:
  serviceName: inkfast-bookie
  # One more than the replication factor, so that writers can replace a failed bookie at once.
  replicas: 4
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: inkfast-bookie}
  template:
    metadata:
      labels: {app: inkfast-bookie}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "7180"}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: inkfast-bookie}
      # Nodes without a zone label remain usable. If all have one, use DoNotSchedule: see bookie/docs/containers.md.
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: inkfast-bookie}
      containers:
        - name: bookie
          image: registry.example.com/inkfast:VERSION
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          command: [bash, -c]
          args:
            - |
              address=$POD.inkfast-bookie.$NAMESPACE.svc:7001
              # --rejoin-empty has an effect only on a replacement volume, which the bookie then refills.
              exec inkfast start bookie --dir /var/lib/inkfast/bookie --certs /etc/inkfast \
                --listen "0.0.0.0:7001" --advertise "$address" --http "0.0.0.0:7180" \
                --rack "$NODE" --rejoin-empty "$address" \
                --metastore=inkfast-metastore-{0,1,2}.inkfast-metastore.$NAMESPACE.svc:7000
          ports:
            - {name: quic, containerPort: 7001, protocol: UDP}
            - {name: http, containerPort: 7180, protocol: TCP}
          resources:
            requests: {cpu: "1", memory: 1Gi}
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            timeoutSeconds: 5
            # Longer than DNS caches keep the pod's previous address. minReadySeconds would not do: many
            # Kubernetes releases ignore it with podManagementPolicy: Parallel.
            initialDelaySeconds: 35
          volumeMounts:
            - {name: data, mountPath: /var/lib/inkfast}
            - {name: certs, mountPath: /etc/inkfast, readOnly: true}
      volumes:
        - name: certs
          secret:
            secretName: inkfast-certs
            defaultMode: 0440
            items:
              - {key: ca.pem, path: ca.pem}
              - {key: bookie.pem, path: bookie.pem}
              - {key: bookie.key, path: bookie.key}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 100Gi}}
---
# For `kubectl exec deploy/inkfast-cli -- inkfast status`. An application mounts its certificate in the same way.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: inkfast-cli
spec:
  replicas: 1
  selector:
    matchLabels: {app: inkfast-cli}
  template:
    metadata:
      labels: {app: inkfast-cli}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      terminationGracePeriodSeconds: 1
      containers:
        - name: cli
          image: registry.example.com/inkfast:VERSION
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          env:
            - {name: INKFAST_CONFIG, value: /etc/inkfast/client.toml}
          command: [sleep, infinity]
          resources:
            requests: {cpu: 10m, memory: 64Mi}
          volumeMounts:
            - {name: certs, mountPath: /etc/inkfast, readOnly: true}
      volumes:
        - name: certs
          secret:
            secretName: inkfast-client
            defaultMode: 0440
