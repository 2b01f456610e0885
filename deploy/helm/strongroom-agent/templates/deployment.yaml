{{- $name := include "strongroom-agent.fullname" . }}
{{- $selector := include "strongroom-agent.selectorLabels" . | fromYaml }}
{{- $vaultSecrets := include "strongroom-agent.vaultSecrets" . | fromYaml }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "strongroom-agent.metadata" (dict "root" .) | nindent 2 }}
spec:
  # A cluster has only one active agent.
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge dict $selector (default dict .Values.podLabels) (default dict .Values.commonLabels) | toYaml | nindent 8 }}
      annotations:
        {{- /* The agent also notices a new token without a restart, but the kubelet can take a minute to update the file. */}}
        {{- $checksum := print (include "strongroom-agent.podConfig" .) (include "strongroom-agent.token" .) | sha256sum }}
        {{- merge (dict "checksum/config" $checksum) (default dict .Values.podAnnotations) | toYaml | nindent 8 }}
    spec:
      serviceAccountName: {{ include "strongroom-agent.serviceAccountName" . | quote }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range $key := list "imagePullSecrets" "affinity" "nodeSelector" "tolerations" "priorityClassName" }}
      {{- with get $.Values $key }}
      {{- dict $key . | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      containers:
        - name: agent
          image: {{ include "strongroom-agent.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [--log, json, agent, up, --config, /etc/strongroom/pod.json, --dir, /var/lib/strongroom/agent]
          {{- with .Values.extraEnv }}
          env:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with .Values.extraEnvFrom }}
          envFrom:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: metrics, containerPort: 9464}
          {{- range $probe, $path := dict "startupProbe" "/health" "livenessProbe" "/health" "readinessProbe" "/ready" }}
          {{ $probe }}:
            httpGet: {path: {{ $path }}, port: metrics}
            {{- with get $.Values $probe }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: state, mountPath: /var/lib/strongroom}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/strongroom, readOnly: true}
            - {name: token, mountPath: /etc/strongroom-token, readOnly: true}
            {{- if $vaultSecrets }}
            - {name: strongroom-vault, mountPath: /etc/strongroom-vault, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: state
          emptyDir: {}
        - name: tmp
          emptyDir: {}
        - name: config
          configMap: {name: {{ quote $name }}}
        - name: token
          secret:
            secretName: {{ .Values.existingSecret | default (print $name "-token") | quote }}
            items:
              - {key: {{ empty .Values.existingSecret | ternary "token" .Values.existingSecretKey | quote }}, path: token}
            # The token is not needed after enrollment.
            optional: true
        {{- with $vaultSecrets }}
        - name: strongroom-vault
          projected:
            # A missing Secret must not stop the backups of the other sources.
            sources:
              {{- range $path, $secret := . }}
              - secret: {name: {{ quote $secret.name }}, items: [{key: {{ quote $secret.key }}, path: {{ $path }}}], optional: true}
              {{- end }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
